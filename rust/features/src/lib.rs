//! Gives each dependency the same features in every build, so that Cargo compiles it once. It has no code.
//!
//! Cargo enables only the features that the selected packages ask for. Without this crate, the Python module, the
//! library of `weft run` and the tests would each compile their own `libc`, and everything that depends on it.
//! `tests/house/test_build.py` names the features that `Cargo.toml` lacks.
