//! Tests of blocks. They are one program, because each program is compiled and linked anew.

mod blocks;
mod fuzz;
