//! Reads from an ELF file whether its program can load the library of `weft run`. Nothing here allocates.

use elf::abi::{DT_NEEDED, PT_INTERP, PT_NOTE};
use elf::endian::NativeEndian;
use elf::{CommonElfData, ElfBytes};

#[cfg(target_arch = "x86_64")]
const MACHINE: u16 = elf::abi::EM_X86_64;
#[cfg(target_arch = "aarch64")]
const MACHINE: u16 = elf::abi::EM_AARCH64;
/// How the libraries of sanitizers are named. They must come first, and need the addresses that Weft's library uses.
const SANITIZERS: [&[u8]; 5] = [b"libasan.", b"libtsan.", b"liblsan.", b"libhwasan.", b"libclang_rt."];
/// The type and the owner of the note with Go's build id.
const GO_BUILD: &[u8] = b"\x04\0\0\0Go\0\0";

/// Why a program cannot load a preloaded library.
pub enum Obstacle<'a> {
    /// It is not a 64-bit program for this processor.
    OtherMachine,
    /// It has no loader.
    Static,
    /// It has this loader, which is not glibc's.
    OtherLoader(&'a [u8]),
    /// It needs this sanitizer's library, or has this symbol of one that is linked in.
    Sanitizer(&'a [u8]),
}

/// What keeps the program with this file from loading the library; `None` if nothing does, or the file is damaged.
pub fn find_obstacle(bytes: &[u8]) -> Option<Obstacle<'_>> {
    let file = ElfBytes::<NativeEndian>::minimal_parse(bytes).ok()?;
    if file.ehdr.class != elf::file::Class::ELF64 || file.ehdr.e_machine != MACHINE {
        return Some(Obstacle::OtherMachine);
    }
    let Some(segment) = file.segments()?.iter().find(|segment| segment.p_type == PT_INTERP) else {
        return Some(Obstacle::Static);
    };
    let loader = file.segment_data(&segment).ok()?;
    if !contains(loader, b"ld-linux") {
        return Some(Obstacle::OtherLoader(loader.strip_suffix(b"\0").unwrap_or(loader)));
    }
    find_sanitizer(&file.find_common_data().ok()?).map(Obstacle::Sanitizer)
}

/// Whether the Go toolchain has built this file.
pub fn is_go(bytes: &[u8]) -> bool {
    let Ok(file) = ElfBytes::<NativeEndian>::minimal_parse(bytes) else { return false };
    let mut notes = file.segments().into_iter().flatten().filter(|segment| segment.p_type == PT_NOTE);
    notes.any(|segment| file.segment_data(&segment).is_ok_and(|note| contains(note, GO_BUILD)))
}

/// Whether this is the name or the path of a sanitizer's library.
pub fn is_sanitizer(library: &[u8]) -> bool {
    let name = library.rsplit(|byte| *byte == b'/').next().unwrap_or(library);
    SANITIZERS.iter().any(|prefix| name.starts_with(prefix))
}

/// A sanitizer is a library that the program needs, or is linked in and then replaces `malloc`.
fn find_sanitizer<'a>(tables: &CommonElfData<'a, NativeEndian>) -> Option<&'a [u8]> {
    let (symbols, names) = (tables.dynsyms.as_ref()?, tables.dynsyms_strs.as_ref()?);
    let name_at = |offset: u64| names.get_raw(offset as usize).unwrap_or_default();
    let needed = tables.dynamic.as_ref()?.iter().filter(|entry| entry.d_tag == DT_NEEDED);
    if let Some(library) = needed.map(|entry| name_at(entry.d_val())).find(|name| is_sanitizer(name)) {
        return Some(library);
    }
    tables.gnu_hash.as_ref()?.find(b"malloc", symbols, names).ok()??;
    symbols.iter().map(|symbol| name_at(symbol.st_name.into())).find(|name| name.starts_with(b"__sanitizer_"))
}

fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|part| part == wanted)
}
