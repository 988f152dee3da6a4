//! The generated part of /proc, which agrees with the virtual ids, clocks and sockets. The constant files are
//! in [`setup`](crate::linux::setup).

use std::fmt::Write as _;
use std::fs;
use std::io::{Seek as _, SeekFrom};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::calls::attributes::MEMORY_MINOR;
use crate::linux::clock::{BOOT_NS, JIFFY_NS, SECOND_NS};
use crate::linux::scheduler::State;
use crate::linux::setup::{MOUNT_INFO, MOUNTS};
use crate::net::{Protocol, SocketId};

impl Stepper {
    /// The contents of a file in /proc that would differ between runs, if the stepper has a substitute.
    pub(super) fn generated_file(&mut self, call: &Call, path: &Path) -> Option<String> {
        let parts: Vec<&str> = path.strip_prefix("/proc").ok()?.to_str()?.split('/').collect();
        let (tracee, rest) = match parts[..] {
            ["sys", "kernel", "random", "uuid"] => {
                return Some(uuid([(); 2].map(|()| self.entropy.number())));
            }
            ["sys", "kernel", "random", "boot_id"] => return Some(uuid([1, 1])),
            ["uptime"] => return Some(format!("{0}.00 {0}.00\n", (BOOT_NS + self.clock.now()) / SECOND_NS)),
            ["diskstats"] => return Some(String::new()),
            ["vmstat"] | ["pressure", _] => return with_zeros(path),
            ["net" | "mounts", ..] => (call.process, &parts[..]),
            ["thread-self", ..] => (call.tracee, &parts[1..]),
            [_, "task", thread, ..] => (self.ids.real(thread.parse().ok()?)?, &parts[3..]),
            ["self", ..] => (call.process, &parts[1..]),
            [process, ..] => (self.ids.real(process.parse().ok()?)?, &parts[1..]),
            [] => return None,
        };
        let pages = RESIDENT_BYTES / 4096;
        match rest {
            ["statm"] => Some(format!("{pages} {pages} 0 0 0 {pages} 0\n")),
            ["smaps" | "smaps_rollup"] => Some(String::new()),
            ["io"] => with_zeros(&tracee.proc_path("io")),
            ["net", "snmp" | "snmp6" | "netstat" | "sockstat" | "sockstat6"] => with_zeros(path),
            ["stat"] => self.process_stat(call, tracee),
            ["status"] => self.process_status(call, tracee),
            ["children"] => {
                let children = tracee.proc_file(&format!("task/{}/children", tracee.0));
                Some(
                    children
                        .split_whitespace()
                        .fold(String::new(), |text, id| text + &self.shown_id(id) + " "),
                )
            }
            ["mounts"] => Some(MOUNTS.to_owned()),
            ["mountinfo"] => {
                Some(format!("{MOUNT_INFO}22 20 0:{MEMORY_MINOR} / /dev/shm rw,relatime - tmpfs tmpfs rw\n"))
            }
            ["net", name] => self.network_file(name),
            _ => None,
        }
    }

    /// Handles `getdents64`. The folders that list processes or threads have the virtual ids.
    pub(super) fn list_folder(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_file_call(call);
        let [number, buffer, capacity, ..] = call.arguments();
        let folder =
            fs::read_link(call.tracee.proc_path(&format!("fd/{}", number as i32))).unwrap_or_default();
        let is_root = folder == Path::new("/proc");
        if !(is_root || folder.starts_with("/proc") && folder.ends_with("task")) {
            return Ok(Action::Pass);
        }
        // Each entry has its position, which stays valid when processes come and go.
        let (mut entries, mut others) = (Vec::from_iter(is_root.then(|| (FIRST_ID + 1, "1".to_owned()))), 0);
        for name in fs::read_dir(&folder)?.flatten().filter_map(|entry| entry.file_name().into_string().ok())
        {
            match name.parse().map(|id| self.ids.shown(Tracee(id))) {
                Ok(1) => {}
                Ok(id) => entries.push((FIRST_ID + id as u64, id.to_string())),
                Err(_) => entries.push((std::mem::replace(&mut others, entries.len() as u64 + 1), name)),
            }
        }
        entries.sort_unstable();
        let file = self.descriptor(call, number as i32)?;
        let (start, mut bytes) = ((&*file.file).stream_position()?, Vec::new());
        for (position, name) in entries.into_iter().filter(|entry| entry.0 >= start) {
            let length = (20 + name.len()).next_multiple_of(8);
            if bytes.len() + length > capacity as u32 as usize {
                break;
            }
            let (end, kind) =
                (bytes.len() + length, if position < FIRST_ID { libc::DT_UNKNOWN } else { libc::DT_DIR });
            bytes.extend([position + 1; 2].map(u64::to_ne_bytes).as_flattened());
            bytes.extend((length as u16).to_ne_bytes().into_iter().chain([kind]).chain(name.bytes()));
            bytes.resize(end, 0);
            (&*file.file).seek(SeekFrom::Start(position + 1))?;
        }
        call.tracee.write(buffer, &bytes).map(|()| Action::Return(bytes.len() as i64))
    }

    /// Handles `readlink` and `readlinkat`. The link of a socket has the inode that /proc/net shows.
    pub(super) fn read_link(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_file_call(call);
        let values = &call.arguments()[usize::from(call.number() == libc::SYS_readlinkat)..];
        let socket = || {
            let name = call.tracee.read_string(values[0]).ok()?;
            name.last().filter(|last| last.is_ascii_digit())?;
            let path = self.host.real_paths(call, &self.ids).ok()?.pop()?;
            let (owner, number) = path.to_str()?.strip_prefix("/proc/")?.split_once("/fd/")?;
            self.emulated.socket(owner.parse().map_or(call.process, Tracee), number.parse().ok()?)
        };
        let Some(socket) = socket() else { return Ok(Action::Pass) };
        let text = format!("socket:[{}]", inode(socket.id));
        let text = &text.as_bytes()[..text.len().min(values[2] as usize)];
        call.tracee.write(values[1], text).map(|()| Action::Return(text.len() as i64))
    }

    fn shown_id(&self, real: &str) -> String {
        real.parse().map_or(0, |id| if id == 0 { 0 } else { self.ids.shown(Tracee(id)) }).to_string()
    }

    fn process_state(&self, call: &Call, tracee: Tracee) -> &'static str {
        match self.tasks.iter().find(|task| task.tracee == tracee).map(|task| &task.state) {
            None => "Z (zombie)",
            Some(State::Waiting(_)) if tracee != call.tracee => "S (sleeping)",
            Some(_) => "R (running)",
        }
    }

    fn process_stat(&self, call: &Call, tracee: Tracee) -> Option<String> {
        let real = tracee.proc_file("stat");
        let (name, fields) = real.split_once(' ')?.1.rsplit_once(") ")?;
        // The fields after the name start with the third. Field 20 is the number of threads, and field 28 the
        // start of the stack, which the JVM and garbage collectors need.
        let fields: Vec<&str> = fields.split(' ').collect();
        let (threads, stack) = (fields.get(17)?, fields.get(25)?);
        let [parent, group, session] = [1, 2, 3].map(|index| self.shown_id(fields[index]));
        let (id, state) = (self.ids.shown(tracee), &self.process_state(call, tracee)[..1]);
        let times =
            format!("{} 0 0 0 20 0 {threads} 0 {}", self.clock.cpu_time() / JIFFY_NS, BOOT_NS / JIFFY_NS);
        let memory = format!("{RESIDENT_BYTES} {} {} 0 0 {stack}", RESIDENT_BYTES / 4096, u64::MAX);
        let rest = " 0".repeat(24);
        Some(format!(
            "{id} {name}) {state} {parent} {group} {session} 0 -1 0 0 0 0 0 {times} {memory}{rest}\n"
        ))
    }

    fn process_status(&self, call: &Call, tracee: Tracee) -> Option<String> {
        let mut text = String::new();
        for (name, real) in tracee.proc_file("status").lines().filter_map(|line| line.split_once(":\t")) {
            let value = match name {
                "Tgid" | "Pid" | "PPid" | "NStgid" | "NSpid" | "NSpgid" | "NSsid" => {
                    self.shown_id(real.split('\t').next_back()?)
                }
                "State" => self.process_state(call, tracee).to_owned(),
                "VmPeak" | "VmSize" | "VmHWM" | "VmRSS" | "RssAnon" | "VmData" => {
                    format!("{:8} kB", RESIDENT_BYTES >> 10)
                }
                _ if real.ends_with(" kB") => "       0 kB".to_owned(),
                "TracerPid" | "voluntary_ctxt_switches" | "nonvoluntary_ctxt_switches" => "0".to_owned(),
                "Cpus_allowed" => "f".to_owned(),
                "Cpus_allowed_list" => "0-3".to_owned(),
                "Name" | "Umask" | "Uid" | "Gid" | "Groups" | "Threads" => real.to_owned(),
                _ if name.starts_with("Cap") || name.starts_with(['S']) && real.len() == 16 => {
                    real.to_owned()
                }
                _ => continue,
            };
            let _ = writeln!(text, "{name}:\t{value}");
        }
        (!text.is_empty()).then_some(text)
    }

    fn network_file(&self, name: &str) -> Option<String> {
        let (network, mut text) = (&self.stack.as_ref()?.network, String::new());
        let (protocol, is_v6) = match name {
            "tcp" | "tcp6" => (Protocol::Tcp, name == "tcp6"),
            "udp" | "udp6" => (Protocol::Udp, name == "udp6"),
            "if_inet6" => return Some(format!("{:032x} 01 80 10 80       lo\n", 1)),
            "dev" => {
                let rows = self.interfaces.iter().map(|it| format!("{:>6}:{}\n", it.name, " 0".repeat(16)));
                return Some(
                    rows.fold("Inter-| Receive | Transmit\n face |bytes packets\n".to_owned(), |a, b| a + &b),
                );
            }
            "route" => {
                let head =
                    "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
                let rows = self.interfaces[1..]
                    .iter()
                    .map(|it| format!("{}\t00000000\t00000000\t0001\t0\t0\t0\t00000000\t0\t0\t0\n", it.name));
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
            // SAFETY: the call takes no arguments and cannot fail.
            let user = unsafe { libc::geteuid() };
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

/// The position in a listing from which on the entries are ids.
const FIRST_ID: u64 = 1024;
const RESIDENT_BYTES: u64 = 16 << 20;
