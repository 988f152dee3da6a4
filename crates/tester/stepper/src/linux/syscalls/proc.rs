//! The generated part of /proc, which agrees with the virtual ids, clocks and sockets. The constant files are
//! in [`setup`](crate::linux::kernel::setup).
//!
//! It shows no eventfd's current count. Of a file's hard links, it
//! shows the one that was opened last.

use std::fmt::Write as _;
use std::fs;
use std::hash::Hasher as _;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ovid_sorted::SortedSet;

use super::{Call, Syscall};
use crate::files::PAGE;
use crate::files::attributes::{MEMORY_DEVICE, Status};
use crate::files::inode::{Attributes, Caller, Kind};
use crate::host::procfs::Procfs;
use crate::host::tracee::Tracee;
use crate::host::view::{Resolved, bytes};
use crate::linux::kernel::arch::{self, libc};
use crate::linux::kernel::interfaces::Interface;
use crate::linux::kernel::memory_use::STACK_BYTES;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::priorities::Priorities;
use crate::linux::kernel::processes::Relations;
use crate::linux::kernel::setup::{MOUNT_INFO, MOUNTS};
use crate::linux::kernel::signals::{Handler, bit};
use crate::linux::kernel::sysfs;
use crate::linux::kernel::terminals::SLAVE_MAJOR;
use crate::linux::kernel::threads::Task;
use crate::linux::kernel::usage::JIFFY_NS;
use crate::maps::{self, Disguise};
use crate::net::{Protocol, SocketId};
use crate::shared::clock::BOOT_NS;
use crate::{EPOCH_NS, FixedHasher, IncidentKind, channels};

impl Syscall<'_> {
    /// The contents of a file in /proc that would differ between runs, if the stepper has a substitute.
    pub(super) fn generated_file(&mut self, path: &Path) -> Option<String> {
        let parts: Vec<&str> = path.strip_prefix("/proc").ok()?.to_str()?.split('/').collect();
        if let Some(text) = self.host_figures(&parts) {
            return Some(text);
        }
        let (id, rest) = match parts[..] {
            ["sys", "kernel", "random", "uuid"] => {
                return Some(uuid([(); 2].map(|()| self.kernel.entropy.number())));
            }
            ["sys", "kernel", "random", "boot_id"] => return Some(uuid([1, 1])),
            ["sys", "kernel", "hostname"] => {
                return self.kernel.interceptor.name.as_ref().map(|name| format!("{name}\n"));
            }
            ["sys", "kernel", "cap_last_cap"] if self.kernel.has_root() => {
                return Some(format!("{}\n", crate::capabilities::LAST));
            }
            ["vmstat"] | ["pressure", _] => return with_zeros(path),
            ["net" | "mounts", ..] => (self.kernel.task().process, &parts[..]),
            ["thread-self", ..] => (self.kernel.task().id, &parts[1..]),
            [_, "task", thread, ..] => (thread.parse().ok()?, &parts[3..]),
            ["self", ..] => (self.kernel.task().process, &parts[1..]),
            [process, ..] => (process.parse().ok()?, &parts[1..]),
            [] => return None,
        };
        self.process_file(id, rest, parts.len() > 2 || parts[0] == "thread-self", path)
    }

    /// `rest` is the part of `path` below the folder of a process, or of one of its threads.
    fn process_file(&mut self, id: i32, rest: &[&str], is_of_thread: bool, path: &Path) -> Option<String> {
        // Any thread stands for a first one that has exited.
        let (&slot, task) = self
            .kernel
            .tasks
            .iter()
            .filter(|(_, it)| [it.id, it.process].contains(&id))
            .min_by_key(|(_, it)| it.id)?;
        match rest {
            ["statm"] => {
                let memory = self.kernel.processes[&task.process].measure_memory();
                let [all, resident, code, data] = [
                    memory.mapped_bytes,
                    memory.resident_bytes(),
                    memory.code_bytes,
                    memory.data_bytes + STACK_BYTES,
                ]
                .map(|bytes| bytes / PAGE);
                Some(format!("{all} {resident} {code} {code} 0 {data} 0\n"))
            }
            ["limits"] => Some(self.kernel.processes[&task.process].limits.describe()),
            ["maps"] => Some(self.memory_map(task.tracee)),
            [name @ ("smaps" | "smaps_rollup")] => {
                let process = task.tracee;
                Some(Self::mapping_sizes(process, &self.memory_map(process), *name == "smaps_rollup"))
            }
            ["io"] => {
                let process = task.process;
                Some(
                    self.kernel
                        .processes
                        .get_mut(process)?
                        .account
                        .transfers
                        .get_or_insert_default()
                        .describe(),
                )
            }
            ["net", "snmp" | "snmp6" | "netstat" | "sockstat" | "sockstat6"] => with_zeros(path),
            ["stat"] => self.process_stat(id, slot, task, is_of_thread),
            ["status"] => self.process_status(id, slot, task),
            ["comm"] if id != task.process => Some(task.name() + "\n"),
            ["children"] => Some(
                self.kernel
                    .processes
                    .children(id)
                    .fold(String::new(), |text, child| format!("{text}{child} ")),
            ),
            [name @ ("mounts" | "mountinfo")] if self.kernel.has_root() => {
                Some(self.container_mounts(*name == "mountinfo"))
            }
            ["mountstats" | "numa_maps"] if self.kernel.has_root() => Some(String::new()),
            ["mounts"] => Some(MOUNTS.to_owned()),
            ["mountinfo"] => {
                let (major, minor) = MEMORY_DEVICE;
                Some(format!("{MOUNT_INFO}22 20 {major}:{minor} / /dev/shm rw,relatime - tmpfs tmpfs rw\n"))
            }
            ["net", "unix"] => Some(self.unix_sockets()),
            ["net", name] => self.network_file(name),
            _ => None,
        }
    }

    /// The target of a socket's link, which has the inode that /proc/net shows.
    pub(super) fn socket_link(&self, real: &Path) -> Option<String> {
        let (owner, number) = linked_descriptor(self.call, real)?;
        let inode = match self.kernel.descriptors.emulated(owner, number)? {
            File::Socket(socket) => inode(socket.id),
            File::Channel(channel) if matches!(channel.kind, channels::Kind::Socket(_)) => {
                unix_inode(channel.id)
            }
            _ => return None,
        };
        Some(format!("socket:[{inode}]"))
    }

    /// Notes that a generated file has been opened, in case it has figures that cannot be made true.
    pub(super) fn note_reading(&mut self, path: &Path) {
        let parts: Vec<&str> = path.iter().filter_map(|it| it.to_str()).collect();
        let kind = match parts[2..] {
            ["vmstat" | "diskstats" | "loadavg"]
            | ["pressure", _]
            | [_, .., "io" | "statm" | "smaps" | "smaps_rollup"]
            | [.., "net", "dev" | "snmp" | "snmp6" | "netstat" | "sockstat" | "sockstat6"] => {
                IncidentKind::Figures(path.display().to_string())
            }
            [_, .., "stat" | "status"] => IncidentKind::ResidentSize,
            _ => return,
        };
        self.kernel.note_incident(kind);
    }

    /// A path with the caller's ids in place of `self` and `thread-self`.
    pub(super) fn without_self(&self, shown: &Path) -> PathBuf {
        let Task { id, process, .. } = self.kernel.task();
        let (start, rest) = match (shown.strip_prefix("/proc/self"), shown.strip_prefix("/proc/thread-self"))
        {
            (Ok(rest), _) => (format!("/proc/{process}"), rest),
            (_, Ok(rest)) => (format!("/proc/{process}/task/{id}"), rest),
            _ => return shown.to_owned(),
        };
        Path::new(&start).iter().chain(rest).collect()
    }

    /// The status of a file that the kernel or ovid makes anew for each run, without its real times and
    /// inode.
    pub(super) fn generated_status(&self, file: &Resolved, follows: bool) -> Option<Status> {
        let is_in_proc = file.shown.starts_with("/proc");
        let may_be_replaced = ["/sys", "/dev/pts", "/etc/hosts", "/etc/resolv.conf", "/etc/mtab"]
            .iter()
            .any(|it| file.shown.starts_with(it));
        if !(is_in_proc || may_be_replaced && file.shown != file.real) {
            return None;
        }
        let real = Procfs { call: self.call, ids: &self.kernel.ids }
            .for_supervisor(&file.real)
            .symlink_metadata()
            .ok()?;
        let is_self = ["/proc/self", "/proc/thread-self"].iter().any(|it| bytes(&file.real) == it.as_bytes());
        let kind = match real.file_type() {
            // It leads to an open file, which the kernel describes.
            kind if kind.is_symlink() && follows => return None,
            kind if kind.is_symlink() || is_self && !follows => Kind::Link,
            kind if kind.is_dir() => Kind::Folder,
            _ => Kind::Regular,
        };
        let owner = Caller { user: real.uid(), group: real.gid(), ..Caller::operator(EPOCH_NS.into()) };
        let length = if is_in_proc { 0 } else { real.len() };
        Some(Status {
            device: PROC_DEVICE,
            inode: generated_inode(&self.without_self(&file.shown)),
            kind,
            links: if file.shown == Path::new("/proc") { 2 } else { real.nlink() },
            length,
            pages: length.div_ceil(PAGE),
            attributes: Attributes::new(real.mode() & 0o777, &owner),
        })
    }

    /// The kernel's list, without the inodes and real paths of the files that each run creates anew. The
    /// stubs of patched sites and the scratch memory are left out, because a run must not depend on them.
    fn memory_map(&mut self, tracee: Tracee) -> String {
        let is_hidden = |start| arch::is_in_stub(start) || start == crate::host::SCRATCH_HINT;
        maps::disguised(tracee.0, is_hidden, |mapping| {
            let own = self.kernel.storage.files.table().inode_of(&mapping.path);
            let (device, inode) = match own {
                Some(inode) => (Some(self.kernel.storage.files.table().device(inode)), inode.0),
                None if mapping.is_deleted() => (None, DELETED_INODE),
                None => (None, mapping.inode),
            };
            Disguise { device, inode, path: self.kernel.interceptor.shown(&mapping.path) }
        })
    }

    fn thread_state(&self, slot: usize) -> &'static str {
        if self.kernel.processes[&self.kernel.tasks[&slot].process].is_stopped {
            "T (stopped)"
        } else if self.kernel.shared.slot(slot).due_ns.get() > self.kernel.shared.clock.now() {
            "S (sleeping)"
        } else {
            "R (running)"
        }
    }

    fn process_stat(&self, id: i32, slot: usize, task: &Task, is_of_thread: bool) -> Option<String> {
        let real = task.tracee.proc_file("stat");
        let name = task.name();
        // The fields after the name start with the third. Field 28 is the start of the stack, which the JVM
        // and garbage collectors need.
        let (stack, threads) =
            (real.rsplit_once(") ")?.1.split(' ').nth(25)?, self.kernel.slots_of(task.process).count());
        let Relations { parent, group, session, .. } = self.kernel.processes[&task.process].relations();
        let state = &self.thread_state(slot)[..1];
        let Priorities { nice, real_time, policy, .. } = task.priorities;
        let priority = if real_time > 0 { -1 - real_time } else { 20 + nice };
        let (terminal, foreground) = self
            .kernel
            .terminals
            .of_session(session)
            .map_or((0, -1), |(it, group)| (libc::makedev(SLAVE_MAJOR, it), group));
        let process = &self.kernel.processes[&task.process];
        let whole_ns = self.kernel.shared.process_cpu_time(task.process);
        let own_ns = if is_of_thread { self.kernel.shared.slot(slot).cpu_ns.get() } else { whole_ns };
        let [own, children, started] =
            [own_ns, process.account.children.cpu_ns, BOOT_NS + process.account.started_ns]
                .map(|time_ns| time_ns / JIFFY_NS);
        let times = format!("{own} 0 {children} 0 {priority} {nice} {threads} 0 {started}");
        let sizes = process.measure_memory();
        let memory =
            format!("{} {} {} 0 0 {stack}", sizes.mapped_bytes, sizes.resident_bytes() / PAGE, u64::MAX);
        let rest =
            format!("{} {} {real_time} {policy}{}", " 0".repeat(10), task.priorities.cpu(), " 0".repeat(11));
        let relations = format!("{parent} {group} {session} {terminal} {foreground}");
        Some(format!("{id} ({name}) {state} {relations} 0 0 0 0 0 {times} {memory}{rest}\n"))
    }

    fn process_status(&self, id: i32, slot: usize, task: &Task) -> Option<String> {
        let mut text = String::new();
        let process = self.kernel.processes[&task.process].relations();
        let memory = self.kernel.processes[&task.process].measure_memory();
        let kilobytes = |bytes: u64| format!("{:8} kB", bytes >> 10);
        let set = |signals: &mut dyn Iterator<Item = i32>| {
            format!("{:016x}", signals.fold(0, |set, it| set | bit(it)))
        };
        let handled = |selects: fn(Handler) -> bool| {
            set(&mut (1..=64).filter(|&it| selects(self.kernel.signals.handler(task.process, it))))
        };
        for (name, real) in task.tracee.proc_file("status").lines().filter_map(|line| line.split_once(":\t"))
        {
            if let Some(value) = task.credentials.as_ref().and_then(|it| it.describe(name)) {
                let _ = writeln!(text, "{name}:\t{value}");
                continue;
            }
            let value = match name {
                "Name" => task.name(),
                "Tgid" | "NStgid" => task.process.to_string(),
                "Pid" | "NSpid" => id.to_string(),
                "PPid" => process.parent.to_string(),
                "NSpgid" => process.group.to_string(),
                "NSsid" => process.session.to_string(),
                "State" => self.thread_state(slot).to_owned(),
                "Threads" => self.kernel.slots_of(task.process).count().to_string(),
                "SigPnd" => format!("{:016x}", self.kernel.signals.pending_for_thread(slot)),
                "ShdPnd" => format!("{:016x}", self.kernel.signals.pending_for_process(task.process)),
                "SigBlk" => format!("{:016x}", self.kernel.shared.slot(slot).mask.get()),
                "SigIgn" => handled(|it| it.address == libc::SIG_IGN as u64),
                "SigCgt" => handled(Handler::is_set),
                "VmPeak" | "VmSize" => kilobytes(memory.mapped_bytes),
                "VmHWM" => kilobytes(self.kernel.processes[&task.process].account.peak_bytes()),
                "VmRSS" => kilobytes(memory.resident_bytes()),
                "RssAnon" => kilobytes(memory.anonymous_bytes),
                "RssFile" | "VmExe" => kilobytes(memory.code_bytes),
                "VmData" => kilobytes(memory.data_bytes),
                "VmStk" => kilobytes(STACK_BYTES),
                _ if real.ends_with(" kB") => kilobytes(0),
                "voluntary_ctxt_switches" => self.kernel.shared.slot(slot).waits.get().to_string(),
                "TracerPid" | "nonvoluntary_ctxt_switches" => "0".to_owned(),
                "Cpus_allowed" => format!("{:x}", task.priorities.cpus),
                "Cpus_allowed_list" => task.priorities.cpu_list(),
                "Umask" | "Uid" | "Gid" | "Groups" => real.to_owned(),
                _ if name.starts_with("Cap") => real.to_owned(),
                _ => continue,
            };
            let _ = writeln!(text, "{name}:\t{value}");
        }
        (!text.is_empty()).then_some(text)
    }

    /// Those that a process of the host has a descriptor for.
    fn unix_sockets(&self) -> String {
        let files = self.kernel.processes.tracees().flat_map(|it| self.kernel.descriptors.of(it));
        let ids: SortedSet<_> = files
            .filter_map(|(_, file)| match file {
                File::Channel(channel) if matches!(channel.kind, channels::Kind::Socket(_)) => {
                    Some(channel.id)
                }
                _ => None,
            })
            .collect();
        let table = self.kernel.net.channels();
        let mut text = "Num       RefCount Protocol Flags    Type St Inode Path\n".to_owned();
        for id in ids {
            let socket = table.socket(id);
            // The flag is `__SO_ACCEPTCON`, and the states are `SS_CONNECTED` and `SS_UNCONNECTED`.
            let flags = u32::from(socket.is_listening()) << 16;
            let state = if table.peer_address(id).is_ok() { 3 } else { 1 };
            let name = match String::from_utf8_lossy(&socket.address) {
                name if name.is_empty() => String::new(),
                name if name.starts_with('\0') => format!(" {}", name.replace('\0', "@")),
                name => format!(" {}", name.trim_end_matches('\0')),
            };
            let (kind, inode) = (socket.kind, unix_inode(id));
            let _ = writeln!(
                text,
                "{:016x}: 00000002 00000000 {flags:08X} {kind:04X} {state:02X} {inode}{name}",
                0
            );
        }
        text
    }

    fn network_file(&self, name: &str) -> Option<String> {
        let network = self.kernel.net.try_network()?;
        let mut text = String::new();
        let (protocol, is_v6) = match name {
            "tcp" | "tcp6" => (Protocol::Tcp, name == "tcp6"),
            "udp" | "udp6" => (Protocol::Udp, name == "udp6"),
            "if_inet6" => return Some(format!("{:032x} 01 80 10 80       lo\n", 1)),
            "dev" => {
                let rows =
                    self.kernel.interfaces.iter().map(|it| format!("{:>6}:{}\n", it.name, " 0".repeat(16)));
                return Some(
                    rows.fold("Inter-| Receive | Transmit\n face |bytes packets\n".to_owned(), |a, b| a + &b),
                );
            }
            "route" => {
                let head =
                    "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
                let rows = self.kernel.interfaces[1..].iter().flat_map(Interface::routes).map(|route| {
                    let [network, gateway, mask] = [Some(route.network), route.gateway, Some(route.mask)]
                        .map(|it| it.map_or(0, |it| u32::from_ne_bytes(it.octets())));
                    let flags = if route.gateway.is_some() { 3 } else { 1 };
                    format!("eth0\t{network:08X}\t{gateway:08X}\t{flags:04}\t0\t0\t0\t{mask:08X}\t0\t0\t0\n")
                });
                return Some(rows.fold(head.to_owned(), |a, b| a + &b));
            }
            _ => return None,
        };
        text += "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n";
        let sockets = network.sockets().into_iter().map(|id| (id, network.status(id)));
        for (row, (id, it)) in
            sockets.filter(|(_, it)| (it.protocol, it.is_v6) == (protocol, is_v6)).enumerate()
        {
            let [local, peer] = [Some(it.local), it.peer].map(|address| hexadecimal(address, is_v6));
            let queues =
                format!("{:08X}:{:08X} 00:00000000 00000000", it.unacknowledged_bytes, it.unread_bytes);
            let user = self.kernel.process().user;
            let _ = writeln!(
                text,
                "{row:4}: {local} {peer} {:02X} {queues} {user:5}        0 {} 1 0 100 0 0 10 0",
                it.state as u8,
                inode(id)
            );
        }
        Some(text)
    }
}

/// The process and the descriptor that a link in /proc stands for.
pub(super) fn linked_descriptor(call: &Call, real: &Path) -> Option<(Tracee, i32)> {
    let (owner, number) = real.to_str()?.strip_prefix("/proc/")?.split_once("/fd/")?;
    let owner = owner.split_once("/task/").map_or(owner, |(process, _)| process);
    Some((owner.parse().map_or(call.process, Tracee), number.parse().ok()?))
}

/// Whether a file describes cgroups, which differ between runs and between terminals. Runtimes read these
/// files to find the limits of a container, but also work without them.
pub(super) fn is_hidden(path: &Path) -> bool {
    let path = bytes(path);
    path.starts_with(b"/proc/") && (path.ends_with(b"/cgroup") || path.ends_with(b"/cgroups"))
        || path.starts_with(b"/sys/fs/cgroup")
}

/// Whether a file under /proc or /sys holds counters or random numbers. Most files there are static
/// descriptions of the machine.
pub(super) fn is_volatile(path: &Path) -> bool {
    let Some(rest) = path.to_str().and_then(|text| text.strip_prefix("/proc/")) else {
        return path.starts_with("/sys")
            && !path.starts_with(sysfs::INTERFACES)
            && path.iter().any(|part| part == "net");
    };
    match rest.split('/').collect::<Vec<_>>()[..] {
        [_, .., "sched" | "schedstat" | "numa_maps"] | ["interrupts" | "timer_list"] => true,
        [owner, "net", ..] => owner != "sys",
        _ => false,
    }
}

/// The inode of a file in /proc.
pub(super) fn generated_inode(shown: &Path) -> u64 {
    let mut hasher = FixedHasher::default();
    hasher.write(bytes(shown));
    1 + (hasher.finish() >> 16)
}

/// A file of counters, with their real names and the value 0.
fn with_zeros(path: &Path) -> Option<String> {
    let real = fs::read_to_string(path).ok()?;
    let words = real.split_inclusive([' ', '\t', '\n', '=']).map(|word| {
        let rest = word.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
        if rest.len() < word.len() { format!("0{rest}") } else { word.to_owned() }
    });
    Some(words.collect())
}

fn inode(socket: SocketId) -> u64 {
    1_000_000 + socket.0
}

/// Far above those of the network's sockets.
fn unix_inode(socket: channels::Id) -> u64 {
    1_000_000_000 + socket.0
}

/// Each word of the address is in the machine's byte order.
fn hexadecimal(address: Option<SocketAddr>, is_v6: bool) -> String {
    let octets = match address.map(|it| it.ip()) {
        Some(IpAddr::V4(ip)) if is_v6 => ip.to_ipv6_mapped().octets().to_vec(),
        Some(IpAddr::V4(ip)) => ip.octets().to_vec(),
        Some(IpAddr::V6(ip)) => ip.octets().to_vec(),
        None => vec![0; if is_v6 { 16 } else { 4 }],
    };
    let words = octets.as_chunks().0.iter().map(|&word| format!("{:08X}", u32::from_ne_bytes(word)));
    format!("{}:{:04X}", words.collect::<Vec<_>>().concat(), address.map_or(0, |it| it.port()))
}

fn uuid([high, low]: [u64; 2]) -> String {
    let text = format!("{high:016x}{low:016x}");
    format!("{}-{}-4{}-8{}-{}\n", &text[..8], &text[8..12], &text[13..16], &text[17..20], &text[20..])
}

/// For every mapped file without a name, which includes shared memory.
const DELETED_INODE: u64 = 1;
/// As in the table of mounts.
pub(super) const PROC_DEVICE: (u32, u32) = (0, 20);
