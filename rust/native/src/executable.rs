//! What the ELF file of a program says about it.

use pyo3::prelude::*;
use weft_sys::executable::{self, Obstacle};

use crate::buffer::Held;

/// Why the program with this content cannot load the library of `weft run`, as the words that follow its name.
#[pyfunction]
pub fn find_preload_obstacle(content: &Bound<'_, PyAny>) -> PyResult<Option<String>> {
    let held = Held::readable(content)?;
    let text = String::from_utf8_lossy;
    Ok(executable::find_obstacle(held.bytes()).map(|obstacle| match obstacle {
        Obstacle::OtherMachine => "is not a 64-bit program for this processor".to_owned(),
        Obstacle::Static => "is statically linked, so LD_PRELOAD has no effect".to_owned(),
        Obstacle::OtherLoader(path) => format!("uses the loader {}, and the library needs glibc's", text(path)),
        Obstacle::Sanitizer(name) => format!("is built with a sanitizer ({}), which must be loaded first", text(name)),
    }))
}

/// Whether the Go toolchain has built the program with this content.
#[pyfunction]
pub fn is_go_executable(content: &Bound<'_, PyAny>) -> PyResult<bool> {
    Ok(executable::is_go(Held::readable(content)?.bytes()))
}
