//! The executable and its libraries as the loader has mapped them, and the slots through which they call each other.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ops::Range;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};

use libc::{Elf64_Rela, Elf64_Sym, dl_phdr_info, size_t};

use crate::memory::kernel_page_bytes;

// <elf.h>
const DT_STRTAB: i64 = 5;
const DT_SYMTAB: i64 = 6;
const DT_RELA: i64 = 7;
const DT_RELASZ: i64 = 8;
const DT_PLTRELSZ: i64 = 2;
const DT_STRSZ: i64 = 10;
const DT_JMPREL: i64 = 23;
const DT_GNU_HASH: i64 = 0x6fff_fef5;
const STT_FUNC: u8 = 2;
#[cfg(target_arch = "x86_64")]
const KINDS: [u64; 2] = [6, 7]; // R_X86_64_GLOB_DAT, R_X86_64_JUMP_SLOT
#[cfg(target_arch = "aarch64")]
const KINDS: [u64; 2] = [1025, 1026]; // R_AARCH64_GLOB_DAT, R_AARCH64_JUMP_SLOT
// <dlfcn.h>
const RTLD_DL_SYMENT: c_int = 1;
const RTLD_DL_LINKMAP: c_int = 2;

/// One entry of an object's dynamic section.
#[repr(C)]
struct Dynamic {
    tag: i64,
    value: usize,
}

/// An object, for the duration of [`for_each`].
pub struct Object {
    /// The address that it is loaded at.
    pub base: usize,
    /// The end of its last segment.
    pub end: usize,
    /// The size of its thread-local data, with padding.
    pub thread_local_bytes: usize,
    /// Its largest range of static data that begins as zeros.
    pub bss: Range<usize>,
    /// The path of its file; empty for the executable.
    path: *const c_char,
    /// The part that the loader makes read-only.
    sealed: Range<usize>,
    /// Its program headers.
    headers: *const [libc::Elf64_Phdr],
    /// Its dynamic section; null if it has none.
    entries: *const Dynamic,
}

/// A slot that holds the address of a symbol.
pub struct Import<'a> {
    /// The symbol's name.
    pub name: &'a CStr,
    /// Its entry in the global offset table.
    pub slot: *mut usize,
    /// Whether the object defines the symbol too.
    pub is_defined: bool,
    /// Whether the symbol is a function.
    pub is_function: bool,
    /// Whether the slot is only called through, and never gives the function's address.
    pub is_call: bool,
}

/// Calls `visit` with each loaded object.
pub fn for_each(mut visit: impl FnMut(&Object)) {
    unsafe extern "C" fn each(info: *mut dl_phdr_info, _: size_t, visit: *mut c_void) -> c_int {
        // SAFETY: the loader gives the headers of a loaded object, and `visit` is the reference from below.
        let (info, visit) = unsafe { (&*info, &mut *visit.cast::<&mut dyn FnMut(&Object)>()) };
        // SAFETY: as above.
        let headers = unsafe { std::slice::from_raw_parts(info.dlpi_phdr, usize::from(info.dlpi_phnum)) };
        let base = info.dlpi_addr as usize;
        let range = |one: &libc::Elf64_Phdr| base + one.p_vaddr as usize..base + (one.p_vaddr + one.p_memsz) as usize;
        let of_kind = |kind| headers.iter().find(|header| header.p_type == kind);
        let segments = headers.iter().filter(|header| header.p_type == libc::PT_LOAD);
        visit(&Object {
            base,
            end: headers.iter().map(|header| range(header).end).max().unwrap_or(base),
            thread_local_bytes: of_kind(libc::PT_TLS)
                .map_or(0, |header| (header.p_memsz + 2 * header.p_align) as usize),
            bss: segments
                .map(|one| range(one).start + one.p_filesz as usize..range(one).end)
                .max_by_key(Range::len)
                .unwrap_or(0..0),
            path: info.dlpi_name,
            sealed: of_kind(libc::PT_GNU_RELRO).map_or(0..0, range),
            headers,
            entries: of_kind(libc::PT_DYNAMIC).map_or(0, |header| range(header).start) as *const Dynamic,
        });
        0
    }
    let mut visit: &mut dyn FnMut(&Object) = &mut visit;
    // SAFETY: `each` gets the reference that it expects.
    unsafe { libc::dl_iterate_phdr(Some(each), (&raw mut visit).cast()) };
}

/// What `dladdr1` says about an address.
fn describe(at: *const c_void, flag: c_int) -> Option<(libc::Dl_info, *mut c_void)> {
    // SAFETY: the function writes the two values, and only compares the address.
    unsafe {
        let (mut info, mut more) = (std::mem::zeroed(), null_mut());
        (libc::dladdr1(at, &raw mut info, &raw mut more, flag) != 0).then_some((info, more))
    }
}

/// Where the object begins that has this address; 0 if none has it.
pub fn base_of(at: *const c_void) -> usize {
    // `dladdr` would also search all of the object's symbols.
    let mut base = 0;
    for_each(|object| {
        if object.has(at as usize) {
            base = object.start();
        }
    });
    base
}

/// The path under which the object was loaded that has this address. It must never be unloaded.
pub fn path_of(at: *const c_void) -> Option<&'static CStr> {
    // SAFETY: the loader keeps the string as long as the object.
    describe(at, RTLD_DL_LINKMAP).map(|(info, _)| unsafe { CStr::from_ptr(info.dli_fname) })
}

/// The handle for `dlinfo` of the object that has this address.
pub fn handle_of(at: *const c_void) -> Option<*mut c_void> {
    describe(at, RTLD_DL_LINKMAP).map(|(_, handle)| handle)
}

/// Whether a function's address is its code. An executable that takes the address of an imported function has a stub.
pub fn is_definition(at: *const c_void) -> bool {
    // SAFETY: with this flag, the second value is null or a symbol of a loaded object.
    let symbol = describe(at, RTLD_DL_SYMENT).and_then(|(_, symbol)| unsafe { symbol.cast::<Elf64_Sym>().as_ref() });
    symbol.is_some_and(|symbol| symbol.st_shndx != 0)
}

impl Object {
    /// Whether an address is in one of its segments.
    pub fn has(&self, address: usize) -> bool {
        self.permissions_at(address).is_some()
    }

    /// Its first page. That is not at `base` in an executable with fixed addresses.
    fn start(&self) -> usize {
        // SAFETY: the headers are mapped as long as the object.
        let first = unsafe { &*self.headers }.iter().find(|header| header.p_type == libc::PT_LOAD);
        self.base.wrapping_add(first.map_or(0, |header| header.p_vaddr as usize)) & !(kernel_page_bytes() - 1)
    }

    /// The addresses of each executable segment.
    pub fn code(&self) -> impl Iterator<Item = Range<usize>> {
        // SAFETY: the headers are mapped as long as the object.
        let segments = unsafe { &*self.headers }.iter().filter(|header| header.p_type == libc::PT_LOAD);
        segments.filter(|header| header.p_flags & libc::PF_X != 0).map(|header| {
            let start = self.base.wrapping_add(header.p_vaddr as usize);
            start..start + header.p_filesz as usize
        })
    }

    /// The slots of its global offset table.
    pub fn imports(&self) -> impl Iterator<Item = Import<'_>> {
        let (names, symbols) = (self.value(DT_STRTAB), self.value(DT_SYMTAB));
        // The kernel's own library has addresses that the loader leaves as they are.
        let is_relocated = names > self.base && symbols > self.base;
        let tables =
            [(DT_RELA, DT_RELASZ), (DT_JMPREL, DT_PLTRELSZ)].map(|(at, size)| (self.value(at), self.value(size)));
        let tables = tables.into_iter().filter(move |(at, _)| is_relocated && *at != 0);
        // SAFETY: the dynamic section names tables of this size.
        let entries = tables.flat_map(|(at, size)| unsafe {
            std::slice::from_raw_parts(at as *const Elf64_Rela, size / size_of::<Elf64_Rela>())
        });
        entries.filter(|entry| KINDS.contains(&(entry.r_info & 0xffff_ffff))).map(move |entry| {
            // SAFETY: such an entry names a symbol, and that a string.
            let (symbol, name) = unsafe {
                let symbol = &*(symbols as *const Elf64_Sym).add((entry.r_info >> 32) as usize);
                (symbol, CStr::from_ptr((names as *const c_char).add(symbol.st_name as usize)))
            };
            Import {
                name,
                slot: (self.base + entry.r_offset as usize) as *mut usize,
                is_defined: symbol.st_shndx != 0,
                is_function: symbol.st_info & 0xf == STT_FUNC,
                is_call: entry.r_info & 0xffff_ffff == KINDS[1],
            }
        })
    }

    /// Whether it defines or imports a symbol whose name ends so.
    pub fn has_name(&self, name: &CStr) -> bool {
        let (names, wanted) = (self.value(DT_STRTAB), name.to_bytes_with_nul());
        // SAFETY: the dynamic section names a table of this size, if the loader has relocated its address.
        let table = || unsafe { std::slice::from_raw_parts(names as *const u8, self.value(DT_STRSZ)) };
        names > self.base && table().windows(wanted.len()).any(|one| one == wanted)
    }

    /// Whether it exports any version of a symbol.
    pub fn defines(&self, name: &CStr) -> bool {
        !self.exports(name).is_empty()
    }

    /// Whether the name of its file begins so.
    pub fn is_named(&self, prefix: &[u8]) -> bool {
        // SAFETY: the loader keeps the string as long as the object.
        let path = if self.path.is_null() { c"" } else { unsafe { CStr::from_ptr(self.path) } };
        path.to_bytes().rsplit(|byte| *byte == b'/').next().is_some_and(|name| name.starts_with(prefix))
    }

    /// Whether it is the dynamic loader. None is if the loader was run as the program.
    pub fn is_loader(&self) -> bool {
        // SAFETY: this has no conditions.
        self.base != 0 && self.base == unsafe { libc::getauxval(libc::AT_BASE) } as usize
    }

    /// Has it call `ours` instead of the function `name`, which is at `theirs`. Returns whether it does.
    ///
    /// # Safety
    /// Both functions have the same signature.
    pub unsafe fn redirect(&self, name: &CStr, theirs: usize, ours: usize) -> bool {
        let mut slots: Vec<_> = self.imports().filter(|one| one.name == name).map(|one| one.slot).collect();
        if self.is_loader() {
            // Since glibc 2.32, the loader keeps these addresses in variables.
            slots.extend(self.sealed_words_equal_to(theirs));
        }
        // SAFETY: the slots hold the address of a function with this signature.
        slots.into_iter().filter(|slot| unsafe { self.write(*slot, ours) }).count() > 0
    }

    /// If it exports the function `name` at `theirs`, makes the loader find `ours` from now on: for libraries that are loaded
    /// later, for lazy binding, and for `dlsym`. Nothing changes if the kernel keeps its symbol table read-only.
    ///
    /// # Safety
    /// Both functions have the same signature, and `ours` is never unloaded. No other thread changes this object.
    pub unsafe fn redefine(&self, name: &CStr, theirs: usize, ours: usize) {
        for symbol in self.exports(name) {
            // SAFETY: the symbol is in the table, whose pages other threads only read or execute.
            unsafe {
                let value = (&raw mut (*symbol).st_value).cast::<usize>();
                let page = (value as usize / kernel_page_bytes() * kernel_page_bytes()) as *mut c_void;
                if self.base.wrapping_add(value.read()) == theirs
                    && let Some(permissions) = self.permissions_at(value as usize)
                    && libc::mprotect(page, kernel_page_bytes(), permissions | libc::PROT_WRITE) == 0
                {
                    AtomicUsize::from_ptr(value).store(ours.wrapping_sub(self.base), Ordering::Relaxed);
                    libc::mprotect(page, kernel_page_bytes(), permissions);
                }
            }
        }
    }

    /// Each version of the symbol `name` that it defines, by its GNU hash table.
    fn exports(&self, name: &CStr) -> Vec<*mut Elf64_Sym> {
        let [table, symbols, names] = [DT_GNU_HASH, DT_SYMTAB, DT_STRTAB].map(|tag| self.value(tag));
        if table.min(symbols).min(names) <= self.base {
            return Vec::new();
        }
        let hash =
            name.to_bytes().iter().fold(5381_u32, |hash, byte| hash.wrapping_mul(33).wrapping_add((*byte).into()));
        let mut found = Vec::new();
        // SAFETY: the loader has relocated these addresses. The table has four words, a Bloom filter, the buckets, and one
        // word for each symbol from `first` on, whose lowest bit ends a bucket's chain.
        unsafe {
            let [bucket_count, first, filter_words, _] = (table as *const [u32; 4]).read().map(|word| word as usize);
            let buckets = (table as *const u32).add(4 + 2 * filter_words);
            let start =
                (hash as usize).checked_rem(bucket_count).map_or(0, |bucket| buckets.add(bucket).read() as usize);
            for index in (start..).take_while(|_| start != 0) {
                let symbol = (symbols as *mut Elf64_Sym).add(index);
                // The table also has some imported functions.
                let is_defined = (*symbol).st_shndx != 0;
                if is_defined && CStr::from_ptr((names as *const c_char).add((*symbol).st_name as usize)) == name {
                    found.push(symbol);
                }
                if buckets.add(bucket_count + index - first).read() & 1 != 0 {
                    break;
                }
            }
        }
        found
    }

    /// The permissions with which the segment that has this address was mapped.
    fn permissions_at(&self, address: usize) -> Option<c_int> {
        let offset = address.wrapping_sub(self.base) as u64;
        // SAFETY: the headers are mapped as long as the object.
        let mut segments = unsafe { &*self.headers }.iter().filter(|header| header.p_type == libc::PT_LOAD);
        let flags = segments.find(|one| (one.p_vaddr..one.p_vaddr + one.p_memsz).contains(&offset))?.p_flags;
        let kinds = [(libc::PF_R, libc::PROT_READ), (libc::PF_W, libc::PROT_WRITE), (libc::PF_X, libc::PROT_EXEC)];
        Some(kinds.into_iter().filter(|(flag, _)| flags & flag != 0).fold(0, |all, (_, permission)| all | permission))
    }

    /// The words of its read-only data that have this value.
    fn sealed_words_equal_to(&self, value: usize) -> impl Iterator<Item = *mut usize> {
        let words = self.sealed.start.div_ceil(size_of::<usize>())..self.sealed.end / size_of::<usize>();
        // SAFETY: the range is mapped, and the words are aligned.
        words.map(|word| (word * size_of::<usize>()) as *mut usize).filter(move |at| unsafe { at.read() } == value)
    }

    /// Changes a slot. Returns whether the kernel allows it.
    ///
    /// # Safety
    /// The slot is this object's, and `address` is a valid value for it.
    pub unsafe fn write(&self, slot: *mut usize, address: usize) -> bool {
        let page_bytes = kernel_page_bytes();
        let page = slot as usize / page_bytes * page_bytes;
        // The loader protects only pages that the sealed part fills to their end.
        let is_sealed = self.sealed.contains(&(slot as usize)) && page + page_bytes <= self.sealed.end;
        // SAFETY: the page is the object's own table, which other threads only read.
        unsafe {
            if is_sealed && libc::mprotect(page as *mut c_void, page_bytes, libc::PROT_READ | libc::PROT_WRITE) != 0 {
                return false;
            }
            AtomicUsize::from_ptr(slot).store(address, Ordering::Relaxed);
            if is_sealed {
                libc::mprotect(page as *mut c_void, page_bytes, libc::PROT_READ);
            }
        }
        true
    }

    fn value(&self, tag: i64) -> usize {
        // SAFETY: the section ends with an entry whose tag is 0.
        let entries = (0..).map_while(|index| unsafe { self.entries.wrapping_add(index).as_ref() });
        entries.take_while(|entry| entry.tag != 0).find(|entry| entry.tag == tag).map_or(0, |entry| entry.value)
    }
}
