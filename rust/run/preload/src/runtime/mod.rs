//! What this library needs to run inside any program: memory and threads of its own, and a way past other libraries' hooks.

pub mod barrier;
pub mod c_library;
pub mod heap_locks;
pub mod kernel_maps;
pub mod obstacles;
pub mod other_allocator;
pub mod own_heap;
pub mod own_mappings;
pub mod releasing_calls;
pub mod threads;
pub mod variables;
