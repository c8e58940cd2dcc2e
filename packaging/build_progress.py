"""Condenses Cargo's output on standard input to a progress line. The argument is the number of crates in the build."""

import signal
import sys
import threading
import time

# A terminal's line is overwritten. A log gets a new one each time, so it gets fewer.
_TERMINAL_S = 1.0
_LOG_S = 15.0


def main(total: int) -> None:
    """Report the latest crate at intervals, until the input ends. `cargo --verbose` also lists unchanged crates."""
    started_s, crates = time.monotonic(), 0
    activity = "starting Cargo"

    def follow() -> None:
        nonlocal activity, crates
        for line in sys.stdin.buffer:
            match line.decode(errors="replace").split():
                case ["Fresh", *_]:
                    crates += 1
                case ["Compiling", name, *_]:
                    crates += 1
                    activity = f"compiling {name}"
                case ["Downloading" | "Updating", *_]:
                    activity = "downloading"
                case ["Blocking", *_]:
                    activity = "waiting for another Cargo process"

    follower = threading.Thread(target=follow, daemon=True)
    follower.start()
    start, end, interval_s = ("\r\x1b[K", "", _TERMINAL_S) if sys.stdout.isatty() else ("", "\n", _LOG_S)
    follower.join(interval_s)
    while follower.is_alive():
        minutes, seconds = divmod(int(time.monotonic() - started_s), 60)
        sys.stdout.write(f"{start}  {minutes}:{seconds:02}  crate {min(crates, total)} of {total}, {activity}{end}")
        sys.stdout.flush()
        follower.join(interval_s)
    sys.stdout.write(start)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C prints no traceback.
    main(int(sys.argv[1]))
