//! Compiles small programs against the headers in `include`, and runs each over both transports, and over TCP with TLS.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use weft_transport::Authority;

#[test]
fn c_program_transfers_between_processes() {
    compile_and_run("cc", "-std=gnu11", "transfers.c");
}

#[test]
fn uccl_calls_of_2025_and_of_today_move_bytes() {
    compile_and_run("c++", "-std=c++17", "uccl_calls.cc");
}

#[test]
fn tcpx_endpoints_transfer_between_processes() {
    compile_and_run("c++", "-std=c++17", "tcpx_endpoint.cc");
}

/// Cargo builds each target of a package in `PACKAGE/HASH/out`, and keeps the earlier builds.
fn library_folder() -> PathBuf {
    let test = std::env::current_exe().expect("this test");
    let builds = test.ancestors().nth(3).expect("the package's folder").read_dir().expect("it is readable");
    let folders = builds.map(|build| build.expect("it is readable").path().join("out"));
    let dated =
        folders.filter_map(|folder| Some((folder.join("libweft.so").metadata().ok()?.modified().ok()?, folder)));
    dated.max().expect("libweft.so was built").1
}

fn compile_and_run(compiler: &str, standard: &str, source: &str) {
    let here = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let built = library_folder();
    let program = built.join(format!("weft-{}", source.replace('.', "-")));
    if compiler == "c++" && Command::new(compiler).arg("--version").output().is_err() {
        return weft_sys::skipped_tests::skip("there is no compiler for C++");
    }
    let compiled = Command::new(compiler)
        .args(["-O1", "-Wall", "-Wextra", "-Werror", standard, "-pthread", "-I"])
        .arg(here.join("include"))
        .arg(here.join("tests").join(source))
        .arg("-o")
        .arg(&program)
        .arg("-L")
        .arg(&built)
        .arg("-lweft")
        .arg(format!("-Wl,-rpath,{}", built.display()))
        .output()
        .expect("a compiler");
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    let certificates = certificates(&program);
    for (transport, tls) in [("", false), ("tcp", false), ("tcp", true)] {
        let mut run = Command::new(&program);
        run.env("WEFT_SECRET", "a test's secret").env_remove("WEFT_TRANSPORT").env_remove("WEFT_HOST");
        // Cargo's own path may have an older build of the library first.
        run.env("LD_LIBRARY_PATH", &built);
        for (variable, path) in &certificates {
            if tls {
                run.env(variable, path)
            } else {
                run.env_remove(variable)
            };
        }
        if !transport.is_empty() {
            run.env("WEFT_TRANSPORT", transport);
        }
        let output = run.output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success() && said.contains("all is well"), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// The files of a machine's certificate, by the variables that name them.
fn certificates(program: &Path) -> Vec<(&'static str, PathBuf)> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let now_s = i64::try_from(now_s).expect("before the year 292 billion");
    let root = Authority::make(now_s, 3600).expect("randomness");
    let issued = Authority::of_key(&root.key).and_then(|authority| authority.issue(&["c".to_owned()], now_s, 3600));
    let issued = issued.expect("a good name");
    let parts =
        [("WEFT_TLS_CA", root.certificate), ("WEFT_TLS_CERT", issued.certificate), ("WEFT_TLS_KEY", issued.key)];
    parts
        .into_iter()
        .map(|(variable, text)| {
            let path = program.with_extension(variable);
            std::fs::write(&path, text).expect("the folder was just built into");
            (variable, path)
        })
        .collect()
}
