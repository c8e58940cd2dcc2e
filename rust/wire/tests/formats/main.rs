//! Tests of the formats on the wire. They are one program, because each program is compiled and linked anew.

mod control_messages;
mod fuzzing;
mod properties;
