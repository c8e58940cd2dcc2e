#!/bin/sh
# Fails, with the commands that install them, if Rust is missing or too old, or if there is no C compiler.
needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
found=$(cargo --version >/dev/null 2>&1 && "${RUSTC:-rustc}" --version 2>/dev/null | sed 's/^rustc \([0-9.]*\).*/\1/')
home=${CARGO_HOME:-$HOME/.cargo}
status=0
has() { command -v "$1" >/dev/null; }
fail() { printf 'weft: %s. Run:\n\n    %s\n\n' "$1" "$2" >&2; status=1; }

if [ -z "$found" ] || ! printf '%s\n' "$needed" "$found" | sort -C -t . -k 1,1n -k 2,2n; then
    problem="the build needs Rust $needed or newer, and found ${found:-none}"
    if has rustup; then
        fail "$problem" "rustup toolchain install stable && rustup override set stable"
    elif [ -x "$home/bin/rustup" ]; then
        fail "$problem, because $home/bin is not in PATH" "export PATH=\"$home/bin:\$PATH\""
    else
        fail "$problem" "curl --proto '=https' -sSf https://sh.rustup.rs | sh -s -- -y && . \"$home/env\""
    fi
fi
if ! has cc; then
    if has dnf; then install="dnf install gcc"
    elif has zypper; then install="zypper install gcc"
    elif has pacman; then install="pacman -S gcc"
    else install="apt-get install build-essential"; fi
    [ "$(id -u)" = 0 ] || install="sudo $install"
    fail "the build needs a C compiler, and found no \`cc\`" "$install"
fi
[ $status = 0 ] || echo "weft: \`make coordinator\` needs only Python" >&2
exit $status
