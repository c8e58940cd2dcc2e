//! Tests of regions as files. They are one program, because each program is compiled and linked anew.

mod ending;
mod reads_in_flight;
