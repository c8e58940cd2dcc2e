//! Builds the logger that plugins call.

fn main() {
    let source = "src/logger.c";
    println!("cargo::rerun-if-changed={source}");
    cc::Build::new().file(source).warnings_into_errors(true).compile("weft_plugin_logger");
}
