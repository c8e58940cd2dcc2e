import java.nio.file.*;
import java.util.*;
import java.util.stream.*;

/** Churns a heap from several threads, with full collections, file I/O and a child process. Its output is deterministic. */
class Collected {
    public static void main(String[] arguments) throws Exception {
        long[][] kept = new long[1024][];
        Path file = Files.createTempFile("collected", "");
        for (int round = 1; round <= 3; round++) {
            int step = round;
            IntStream.range(0, kept.length).parallel().filter(at -> at % step == 0)
                .forEach(at -> kept[at] = new SplittableRandom(at + step).longs(4096).toArray());
            System.gc();
            Files.writeString(file, Arrays.toString(kept[round]));
            System.out.println(Arrays.deepHashCode(kept) ^ Files.readString(file).hashCode());
        }
        System.out.println(new ProcessBuilder("rm", file.toString()).start().waitFor());
    }
}
