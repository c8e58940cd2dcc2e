//! Tests of blocks and bounce buffers. They are one program, because each program is compiled and linked anew.

mod blocks;
mod fuzz;
mod pools;
