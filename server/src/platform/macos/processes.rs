//! Inspects processes and listening sockets through `libproc`. The structures are those of
//! `bsd/sys/proc_info.h`. Each function of `libproc` returns the number of bytes that it wrote, or 0
//! with `errno` set (`libsyscall/wrappers/libproc/libproc.c`). Of another user's process, only the
//! state and the name are visible (`proc_pidinfo` in `bsd/kern/proc_info.c`).

#![allow(unsafe_code, reason = "there is no safe interface to libproc")]

use std::ffi::{OsStr, OsString, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::{io, ptr};

use libc::{proc_bsdshortinfo, proc_fdinfo, proc_taskinfo, proc_vnodepathinfo};

use crate::platform::FileId;

/// A C structure of integers, for which every bit pattern is valid.
///
/// # Safety
///
/// The type must contain no pointer, reference, `bool` or enum.
unsafe trait Plain: Copy {}

// SAFETY: Each of these types consists of integers and arrays of integers.
unsafe impl Plain for c_int {}
unsafe impl Plain for proc_bsdshortinfo {}
unsafe impl Plain for proc_fdinfo {}
unsafe impl Plain for proc_taskinfo {}
unsafe impl Plain for proc_vnodepathinfo {}
unsafe impl Plain for VnodeInfo {}
unsafe impl Plain for SocketInfo {}

/// `struct vnode_fdinfo`.
#[derive(Clone, Copy)]
#[repr(C)]
struct VnodeInfo {
    /// `fi_openflags`, the first field of `struct proc_fileinfo`.
    open_flags: u32,
    _rest_of_file: [u32; 5],
    vnode: libc::vnode_info,
}

/// `struct socket_fdinfo`, with the variant `pri_tcp` of its union.
#[derive(Clone, Copy)]
#[repr(C)]
struct SocketInfo {
    _file_and_socket: [u64; 32],
    kind: c_int,
    _reserved: u32,
    _foreign_port: c_int,
    /// Its low 16 bits are in network byte order.
    local_port: c_int,
    _generation_and_flags: [u64; 2],
    ip_versions: u8,
    _ttl_and_foreign_address: [u8; 23],
    /// An IPv4 address is in the last four bytes.
    local_address: [u8; 16],
    _options: [u8; 16],
    state: c_int,
    _rest: [u8; 444],
}

const _: () = assert!(size_of::<SocketInfo>() == 792);

/// Calls `fill` with a buffer for one `T` and its size. `fill` returns the number of bytes written.
fn query<T: Plain>(fill: impl FnOnce(*mut c_void, c_int) -> c_int) -> Option<T> {
    let mut value = MaybeUninit::<T>::zeroed();
    let size = size_of::<T>() as c_int;
    let written = fill(value.as_mut_ptr().cast(), size);
    // SAFETY: The bytes are initialized, and `T` is `Plain`.
    (written == size).then(|| unsafe { value.assume_init() })
}

/// Like [`query`], for a list. With a null buffer, `fill` returns an upper bound of its size.
fn query_list<T: Plain>(fill: impl Fn(*mut c_void, c_int) -> c_int) -> io::Result<Vec<T>> {
    let count = |bytes: c_int| match usize::try_from(bytes) {
        Ok(bytes @ 1..) => Ok(bytes / size_of::<T>()),
        _ => Err(io::Error::last_os_error()),
    };
    // SAFETY: `T` is `Plain`.
    let zero = unsafe { MaybeUninit::<T>::zeroed().assume_init() };
    let mut list = vec![zero; count(fill(ptr::null_mut(), 0))?];
    let size = size_of_val(list.as_slice()) as c_int;
    let written = count(fill(list.as_mut_ptr().cast(), size))?;
    list.truncate(written);
    Ok(list)
}

fn process_info<T: Plain>(pid: u32, flavor: c_int, argument: u64) -> Option<T> {
    let pid = pid.try_into().ok()?;
    // SAFETY: The kernel writes at most `size` bytes to `buffer`.
    query(|buffer, size| unsafe { libc::proc_pidinfo(pid, flavor, argument, buffer, size) })
}

fn descriptor_info<T: Plain>(pid: u32, descriptor: &proc_fdinfo, flavor: c_int) -> Option<T> {
    let pid = pid.try_into().ok()?;
    let fd = descriptor.proc_fd;
    // SAFETY: The kernel writes at most `size` bytes to `buffer`.
    query(|buffer, size| unsafe { libc::proc_pidfdinfo(pid, fd, flavor, buffer, size) })
}

pub(super) fn descriptors(pid: u32) -> io::Result<Vec<proc_fdinfo>> {
    let pid = pid.cast_signed();
    let flavor = libc::PROC_PIDLISTFDS;
    // SAFETY: The kernel writes at most `size` bytes to `buffer`.
    query_list(|buffer, size| unsafe { libc::proc_pidinfo(pid, flavor, 0, buffer, size) })
}

pub(super) fn task(pid: u32) -> Option<proc_taskinfo> {
    process_info(pid, libc::PROC_PIDTASKINFO, 0)
}

fn summary(pid: u32) -> Option<proc_bsdshortinfo> {
    /// Also finds a process that is exiting, and may still hold files and ports.
    const WITH_ZOMBIES: u64 = 1;
    // Process 0 is the kernel.
    process_info(pid, libc::PROC_PIDT_SHORTBSDINFO, WITH_ZOMBIES).filter(|_| pid != 0)
}

/// Returns the NUL-terminated string in `chars`.
fn string(chars: &[c_char]) -> OsString {
    let bytes = chars.iter().map(|char| char.cast_unsigned());
    OsString::from_vec(bytes.take_while(|byte| *byte != 0).collect())
}

pub(crate) fn pids() -> impl Iterator<Item = u32> {
    const PROC_ALL_PIDS: u32 = 1;
    // SAFETY: The kernel writes at most `size` bytes to `buffer`.
    let pids =
        query_list(|buffer, size| unsafe { libc::proc_listpids(PROC_ALL_PIDS, 0, buffer, size) });
    pids.into_iter().flatten().map(c_int::cast_unsigned)
}

pub(crate) fn is_running(pid: u32) -> bool {
    summary(pid).is_some_and(|process| process.pbsi_status != libc::SZOMB)
}

pub(crate) fn is_paused(pid: u32) -> bool {
    summary(pid).is_some_and(|process| process.pbsi_status == libc::SSTOP)
}

pub(crate) fn is_java(pid: u32) -> bool {
    summary(pid).is_some_and(|process| string(&process.pbsi_comm) == "java")
}

pub(crate) fn arguments(pid: u32) -> Vec<OsString> {
    let block = argument_block(pid).unwrap_or_default();
    // The block holds `argc`, the path of the executable, padding, the arguments, and then the
    // environment (`sysctl_procargsx` in `bsd/kern/kern_sysctl.c`).
    let Some((count, strings)) = block.split_first_chunk() else {
        return Vec::new();
    };
    let words = strings.split(|byte| *byte == 0).skip(1);
    let words = words.skip_while(|word| word.is_empty());
    let words = words.take(u32::from_le_bytes(*count) as usize);
    let words = words.filter(|word| !word.is_empty());
    words.map(|word| OsStr::from_bytes(word).into()).collect()
}

pub(crate) fn environment(_pid: u32) -> io::Result<Vec<String>> {
    Err(io::ErrorKind::Unsupported.into())
}

fn argument_block(pid: u32) -> Option<Vec<u8>> {
    let mut name = [libc::CTL_KERN, libc::KERN_PROCARGS2, pid.try_into().ok()?];
    let mut read = |buffer: *mut u8, mut len| {
        let name = name.as_mut_ptr();
        // SAFETY: `name` has three integers, and the kernel writes at most `len` bytes to `buffer`.
        let result = unsafe { libc::sysctl(name, 3, buffer.cast(), &mut len, ptr::null_mut(), 0) };
        (result == 0).then_some(len)
    };
    // The kernel fills a buffer that is too small with the end of the block, so leave a margin.
    let mut block = vec![0; read(ptr::null_mut(), 0)? + 64];
    let len = read(block.as_mut_ptr(), block.len())?;
    block.truncate(len);
    Some(block)
}

pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
    Some(task(pid)?.pti_resident_size)
}

pub(crate) fn working_directory(pid: u32) -> Option<PathBuf> {
    let dirs: proc_vnodepathinfo = process_info(pid, libc::PROC_PIDVNODEPATHINFO, 0)?;
    Some(string(dirs.pvi_cdir.vip_path.as_flattened()).into())
}

pub(crate) fn resolve(pid: u32, path: &Path) -> Option<PathBuf> {
    if path.is_absolute() {
        return Some(path.to_owned());
    }
    Some(working_directory(pid)?.join(path))
}

pub(crate) fn has_open_for_writing(pid: u32, file: FileId) -> io::Result<bool> {
    const PROC_PIDFDVNODEINFO: c_int = 1;
    const FWRITE: u32 = 2;
    if !is_running(pid) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let descriptors = descriptors(pid)?;
    let mut files = of_type(&descriptors, libc::PROX_FDTYPE_VNODE)
        .filter_map(|open| descriptor_info::<VnodeInfo>(pid, open, PROC_PIDFDVNODEINFO))
        .filter(|open| open.open_flags & FWRITE != 0)
        .map(|open| open.vnode.vi_stat);
    // `dev_t` has 32 bits, which the standard library extends with their sign.
    Ok(files.any(|open| (open.vst_dev, open.vst_ino) == (file.device as u32, file.inode)))
}

/// The system does not list file locks.
pub(crate) fn may_hold_lock(_pid: u32, _file: FileId) -> bool {
    true
}

fn of_type(descriptors: &[proc_fdinfo], kind: c_int) -> impl Iterator<Item = &proc_fdinfo> {
    let is_wanted = move |open: &&proc_fdinfo| open.proc_fdtype == kind.cast_unsigned();
    descriptors.iter().filter(is_wanted)
}

/// With `SO_REUSEADDR`, only an identical address conflicts (XNU, `in_pcbbind`).
pub(crate) const BINDS_BESIDE_WILDCARD: bool = true;

/// Omits the listeners of other users.
pub(crate) fn listeners(port: u16) -> Vec<(SocketAddr, Option<u32>)> {
    let of_process = |pid| addresses_of(pid).into_iter().map(move |at| (at, Some(pid)));
    let all = pids().flat_map(of_process);
    all.filter(|(address, _)| address.port() == port).collect()
}

pub(crate) fn addresses_of(pid: u32) -> Vec<SocketAddr> {
    const PROC_PIDFDSOCKETINFO: c_int = 3;
    let descriptors = descriptors(pid).unwrap_or_default();
    of_type(&descriptors, libc::PROX_FDTYPE_SOCKET)
        .filter_map(|open| descriptor_info::<SocketInfo>(pid, open, PROC_PIDFDSOCKETINFO))
        .filter_map(|socket| socket.listening_address())
        .collect()
}

impl SocketInfo {
    /// Decodes what `fill_socketinfo` in `bsd/kern/socket_info.c` wrote.
    fn listening_address(&self) -> Option<SocketAddr> {
        const SOCKINFO_TCP: c_int = 2;
        const TSI_S_LISTEN: c_int = 1;
        const INI_IPV6: u8 = 2;
        if (self.kind, self.state) != (SOCKINFO_TCP, TSI_S_LISTEN) {
            return None;
        }
        let ip: IpAddr = match self.local_address {
            [.., a, b, c, d] if self.ip_versions & INI_IPV6 == 0 => {
                Ipv4Addr::new(a, b, c, d).into()
            }
            bytes => Ipv6Addr::from(bytes).into(),
        };
        Some(SocketAddr::new(ip, u16::from_be(self.local_port as u16)))
    }
}
