/* Ranks fill MIB each, pass it around a ring in newly allocated buffers, and write a part to a shared file with MPI-IO.
 * Arguments: MIB ROUNDS FILE. Rank 0 prints the number of wrong words. */
#include <mpi.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

enum { WORDS = 1 << 17, BUFFER_BYTES = 40 << 20 };

static uint64_t word_of(uint64_t rank, uint64_t index) {
    uint64_t mixed = (index + (rank << 40) + 1) * 0x9e3779b97f4a7c15u;
    return (mixed ^ mixed >> 31) * 0xd6e8feb86659fd93u;
}

static long count_wrong(const uint64_t *words, long count, int rank, long first) {
    long wrong = 0;
    for (long index = 0; index < count; index++) wrong += words[index] != word_of(rank, first + index);
    return wrong;
}

/* From the heap, a private mapping or a shared one. Each returns its pages to the kernel in another way. */
static uint64_t *allocate(int way) {
    int flags = MAP_ANONYMOUS | (way == 1 ? MAP_PRIVATE : MAP_SHARED);
    return way == 0 ? malloc(BUFFER_BYTES) : mmap(0, BUFFER_BYTES, PROT_READ | PROT_WRITE, flags, -1, 0);
}

int main(int count, char **words) {
    int rank, size, rounds = atoi(words[2]);
    long mib = atol(words[1]), wrong = 0, all_wrong;
    MPI_File file;
    MPI_Init(&count, &words);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank), MPI_Comm_size(MPI_COMM_WORLD, &size);
    int next = (rank + 1) % size, previous = (rank + size - 1) % size;
    uint64_t *data = malloc(mib << 20);
    for (long index = 0; index < mib * WORDS; index++) data[index] = word_of(rank, index);

    for (int round = 0; round < rounds; round++) {
        int way = 3 * round / rounds;
        long first = round % mib * WORDS;
        uint64_t *sent = memcpy(allocate(way), data + first, 8 * WORDS), *received = sent + WORDS;
        MPI_Sendrecv(sent, WORDS, MPI_UINT64_T, next, 0, received, WORDS, MPI_UINT64_T, previous, 0, MPI_COMM_WORLD,
                     MPI_STATUS_IGNORE);
        wrong += count_wrong(received, WORDS, previous, first);
        way == 0 ? free(sent) : (void)munmap(sent, BUFFER_BYTES);
    }

    MPI_File_open(MPI_COMM_WORLD, words[3], MPI_MODE_CREATE | MPI_MODE_RDWR, MPI_INFO_NULL, &file);
    MPI_File_write_at(file, rank * mib << 18, data, mib * WORDS / 4, MPI_UINT64_T, MPI_STATUS_IGNORE);
    MPI_File_sync(file), MPI_Barrier(MPI_COMM_WORLD), MPI_File_sync(file);
    MPI_Bcast(data, mib * WORDS, MPI_UINT64_T, 0, MPI_COMM_WORLD);
    wrong += count_wrong(data, mib * WORDS, 0, 0);
    MPI_File_read_at(file, next * mib << 18, data, mib * WORDS / 4, MPI_UINT64_T, MPI_STATUS_IGNORE);
    wrong += count_wrong(data, mib * WORDS / 4, next, 0);
    MPI_File_close(&file);

    MPI_Reduce(&wrong, &all_wrong, 1, MPI_LONG, MPI_SUM, 0, MPI_COMM_WORLD);
    if (rank == 0) printf("%d ranks, %ld wrong words\n", size, all_wrong);
    return MPI_Finalize();
}
