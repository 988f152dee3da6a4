//! One row for each system call of Linux. The columns are:
//!
//! 1. The name.
//! 2. The number on x86-64 and on aarch64, or `_` if that architecture lacks the call.
//! 3. A letter for each argument, which tells the [log](crate::linux::debug::call_log) how to show it. Most
//!    calls that always fail have only `?`.
//!    - Numbers: `i` has 32 bits and `z` 64, `x` is flags, `m` a mode, `d` a folder's descriptor, `-` unused.
//!    - Inputs: `s` is a string, `t` a `timespec` and `h` a `msghdr`. A buffer `b`, an array of `iovec` `v`
//!      and a socket address `a` are followed by their lengths.
//!    - Outputs: `o` is a buffer, `V` an array of `iovec`, `H` a `msghdr`, and `P` a pair of descriptors.
//!    - `p` is any other pointer.
//! 4. The [`Policy`](super::Policy). `Handled` names a method of `Syscall`, which gets:
//!    - with `method(a, b)`, the call's first arguments, each converted to the type of its parameter;
//!    - with `(a, _, c) => method(c, 0, a)`, these expressions of them, so that variants can share a method.
//!
//!    A family of calls that wait and continue later, or that name files, has a decoder of its own instead.
//! 5. Any number of [`Flag`](super::Flag)s.

/// Passes the rows to another macro. The table expands the facts and `syscalls::handlers` the handlers, so a
/// module that only needs a call's name does not depend on every handler.
#[rustfmt::skip]
macro_rules! with_rows { ($expand:ident) => { $expand! {
    // Reading and writing.
    read                  0  63 "ioz"    Handled(read()) Streaming;
    readv                19  65 "iVi"    Handled(read());
    pread64              17  67 "iozz"   Handled(read());
    preadv              295  69 "iViz"   Handled(read());
    preadv2             327 286 "iViz-x" Handled(read());
    recvfrom             45 207 "iozxpp" Handled(read()) Streaming;
    recvmsg              47 212 "iHx"    Handled(read());
    recvmmsg            299 243 "ipixt"  Handled(read());
    write                 1  64 "ibz"    Handled(write()) Streaming;
    writev               20  66 "ivi"    Handled(write()) Streaming;
    pwrite64             18  68 "ibzz"   Handled(write());
    pwritev             296  70 "iviz"   Handled(write());
    pwritev2            328 287 "iviz-x" Handled(write());
    sendto               44 206 "ibzxai" Handled(write()) Streaming;
    sendmsg              46 211 "ihx"    Handled(write());
    sendmmsg            307 269 "ihix"   Handled(write());
    sendfile             40  71 "iipz"   Handled(() => copy(0));
    splice              275  76 "ipipzx" Handled(() => copy(0));
    copy_file_range     326 285 "ipipzx" Handled(() => copy(0));
    getdents             78   _ "ipi"    Handled((fd, buffer, capacity) =>
        list_folder(fd, buffer, capacity, Dirent::Old));
    getdents64          217  61 "ipi"    Handled((fd, buffer, capacity) =>
        list_folder(fd, buffer, capacity, Dirent::New)) Bookkeeping;
    io_setup            206   0 "ip"     Handled(create_aio_context(capacity, address));
    io_destroy          207   1 "p"      Handled(destroy_aio_context(context));
    io_submit           209   2 "pzp"    Handled(submit_operations(context, count, blocks));
    io_cancel           210   3 "ppp"    Handled(cancel_operation());
    io_getevents        208   4 "pzzpt"  Handled(await_completions());

    // The length and the durability of files.
    ftruncate            77  46 "iz"     Handled(truncate(fd, length));
    fallocate           285  47 "ixzz"   Handled(allocate(fd, mode, start, length)) Bookkeeping;
    fsync                74  82 "i"      Handled(sync_file(fd));
    fdatasync            75  83 "i"      Handled(sync_data(fd));
    msync                26 227 "pzx"    Handled(sync_mapping(start, length, flags));
    sync                162  81 ""       Handled(sync_everything());
    syncfs              306 267 "i"      Handled(sync_file_system(fd));
    sync_file_range     277  84 "izzx"   Handled(sync_range(fd, start, length, flags));

    // Descriptors.
    open                  2   _ "sxm"    Handled(open()) Opening;
    openat              257  56 "dsxm"   Handled(open()) Opening;
    creat                85   _ "sm"     Handled(open()) Opening;
    close                 3  57 "i"      Handled(close(fd));
    close_range         436 436 "iix"    Handled(close_range(first, last, flags));
    dup                  32  23 "i"      Handled((old) => duplicate_descriptor(old, None)) Bookkeeping;
    dup2                 33   _ "ii"     Handled((old, new) => duplicate_descriptor(old, Some(new)));
    dup3                292  24 "iix"    Handled((old, new) => duplicate_descriptor(old, Some(new)));
    fcntl                72  25 "ii"     Handled(control_file(fd, command, argument));
    flock                73  32 "ix"     Handled(lock_file(fd, operation));
    ioctl                16  29 "ix"     Handled(control_device(fd, request, address)) Bookkeeping;
    pipe                 22   _ "P"      Handled((address) => create_pipe(address, 0)) Bookkeeping;
    pipe2               293  59 "Px"     Handled(create_pipe(address, flags)) Bookkeeping;
    eventfd             284   _ "i"      Handled((value) => create_counter(value, 0)) Bookkeeping;
    eventfd2            290  19 "ix"     Handled(create_counter(value, flags)) Bookkeeping;
    inotify_init        253   _ ""       Handled(() => create_watcher(0));
    inotify_init1       294  26 "x"      Handled(create_watcher(flags));
    inotify_rm_watch    255  28 "ii"     Handled(remove_watch(fd, watch));

    // Names and attributes.
    stat                  4   _ "sp"     Handled(name_call()) Bookkeeping;
    lstat                 6   _ "sp"     Handled(name_call()) Bookkeeping;
    newfstatat          262  79 "dspx"   Handled(name_call()) Bookkeeping;
    statx               332 291 "dsxxp"  Handled(name_call()) Bookkeeping;
    statfs              137  43 "sp"     Handled(name_call()) Bookkeeping;
    access               21   _ "sx"     Handled(name_call()) Bookkeeping;
    faccessat           269  48 "dsx"    Handled(name_call()) Bookkeeping;
    faccessat2          439 439 "dsxx"   Handled(name_call()) Bookkeeping;
    readlink             89   _ "spz"    Handled(name_call()) Bookkeeping;
    readlinkat          267  78 "dspz"   Handled(name_call()) Bookkeeping;
    mkdir                83   _ "sm"     Handled(name_call()) Bookkeeping;
    mkdirat             258  34 "dsm"    Handled(name_call()) Bookkeeping;
    mknod               133   _ "smx"    Handled(name_call()) Bookkeeping;
    mknodat             259  33 "dsmx"   Handled(name_call()) Bookkeeping;
    symlink              88   _ "ss"     Handled(name_call()) Bookkeeping;
    symlinkat           266  36 "sds"    Handled(name_call()) Bookkeeping;
    link                 86   _ "ss"     Handled(name_call()) Bookkeeping;
    linkat              265  37 "dsdsx"  Handled(name_call()) Bookkeeping;
    unlink               87   _ "s"      Handled(name_call()) Bookkeeping;
    unlinkat            263  35 "dsx"    Handled(name_call()) Bookkeeping;
    rmdir                84   _ "s"      Handled(name_call()) Bookkeeping;
    rename               82   _ "ss"     Handled(name_call()) Bookkeeping;
    renameat            264  38 "dsds"   Handled(name_call()) Bookkeeping;
    renameat2           316 276 "dsdsx"  Handled(name_call()) Bookkeeping;
    truncate             76  45 "sz"     Handled(name_call()) Bookkeeping;
    chmod                90   _ "sm"     Handled(name_call()) Bookkeeping;
    fchmodat            268  53 "dsm"    Handled(name_call()) Bookkeeping;
    fchmodat2           452 452 "dsmx"   Handled(name_call()) Bookkeeping;
    chown                92   _ "sii"    Handled(name_call()) Bookkeeping;
    lchown               94   _ "sii"    Handled(name_call()) Bookkeeping;
    fchownat            260  54 "dsiix"  Handled(name_call()) Bookkeeping;
    utime               132   _ "sp"     Handled(name_call()) Bookkeeping;
    utimes              235   _ "sp"     Handled(name_call()) Bookkeeping;
    futimesat           261   _ "dsp"    Handled(name_call()) Bookkeeping;
    utimensat           280  88 "dspx"   Handled(name_call()) Bookkeeping;
    getxattr            191   8 "sspz"   Handled(name_call()) Bookkeeping;
    lgetxattr           192   9 "sspz"   Handled(name_call()) Bookkeeping;
    listxattr           194  11 "spz"    Handled(name_call()) Bookkeeping;
    llistxattr          195  12 "spz"    Handled(name_call()) Bookkeeping;
    setxattr            188   5 "ssbzx"  Handled(name_call()) Bookkeeping;
    lsetxattr           189   6 "ssbzx"  Handled(name_call()) Bookkeeping;
    removexattr         197  14 "ss"     Handled(name_call()) Bookkeeping;
    lremovexattr        198  15 "ss"     Handled(name_call()) Bookkeeping;
    inotify_add_watch   254  27 "isx"    Handled(name_call()) Bookkeeping;
    chdir                80  49 "s"      Handled(name_call()) Bookkeeping;
    execve               59 221 "spp"    Handled(name_call()) Bookkeeping;
    execveat            322 281 "dsppx"  Handled(name_call()) Bookkeeping;
    fstat                 5  80 "ip"     Handled(name_call()) Bookkeeping OnDescriptor;
    fstatfs             138  44 "ip"     Handled(name_call()) Bookkeeping OnDescriptor;
    fchmod               91  52 "im"     Handled(name_call()) Bookkeeping OnDescriptor;
    fchown               93  55 "iii"    Handled(name_call()) Bookkeeping OnDescriptor;
    fgetxattr           193  10 "ispz"   Handled(name_call()) Bookkeeping OnDescriptor;
    flistxattr          196  13 "ipz"    Handled(name_call()) Bookkeeping OnDescriptor;
    fsetxattr           190   7 "isbzx"  Handled(name_call()) Bookkeeping OnDescriptor;
    fremovexattr        199  16 "is"     Handled(name_call()) Bookkeeping OnDescriptor;
    getcwd               79  17 "oz"     Handled(pass_to_interceptor()) Bookkeeping;

    // Sockets.
    socket               41 198 "ixi"    Handled(socket(family, kind, protocol));
    socketpair           53 199 "ixiP"   Handled((family, kind, _, address) =>
        create_socket_pair(family, kind, address));
    bind                 49 200 "iai"    Handled((fd) => control_socket(fd, SocketOperation::Bind));
    listen               50 201 "ii"     Handled((fd, backlog) =>
        control_socket(fd, SocketOperation::Listen(backlog)));
    connect              42 203 "iai"    Handled((fd) => control_socket(fd, SocketOperation::Connect));
    shutdown             48 210 "ii"     Handled((fd, how) =>
        control_socket(fd, SocketOperation::ShutDown(how)));
    getsockname          51 204 "ipp"    Handled((fd) => control_socket(fd, SocketOperation::ShowName));
    getpeername          52 205 "ipp"    Handled((fd) => control_socket(fd, SocketOperation::ShowPeer));
    getsockopt           55 209 "iiipp"  Handled(show_option(fd, level, name, address, length_address));
    setsockopt           54 208 "iiipi"  Handled(set_option(fd, level, name, address, length));
    accept               43 202 "ipp"    Handled(accept(fd));
    accept4             288 242 "ippx"   Handled(accept(fd));

    // Waiting for files.
    poll                  7   _ "pii"    Handled(poll()) Polling;
    ppoll               271  73 "pitp"   Handled(poll()) Polling;
    select               23   _ "ipppp"  Handled(poll()) Polling;
    pselect6            270  72 "ippptp" Handled(poll()) Polling;
    epoll_wait          232   _ "ipii"   Handled(poll()) Polling;
    epoll_pwait         281  22 "ipiip"  Handled(poll()) Polling;
    epoll_pwait2        441 441 "ipitp"  Handled(poll()) Polling;
    epoll_create        213   _ "i"      Handled(create_epoll()) Bookkeeping;
    epoll_create1       291  20 "x"      Handled(create_epoll()) Bookkeeping;
    epoll_ctl           233  21 "iiip"   Handled(control_epoll(set, operation, fd, event)) Bookkeeping;

    // The scheduler's own state.
    futex               202  98 "pxi"    Handled(use_futex(address, operation, value)) Quick OftenFails;
    nanosleep            35 101 "tp"     Handled(answer_quickly()) Quick;
    clock_nanosleep     230 115 "ixtp"   Handled(answer_quickly()) Quick;
    sched_yield          24 124 ""       Handled(answer_quickly()) Quick;
    clock_gettime       228 113 "ip"     Handled(answer_quickly()) Quick;
    getpid               39 172 ""       Handled(answer_quickly()) Bookkeeping Quick;
    gettid              186 178 ""       Handled(answer_quickly()) Bookkeeping Quick;
    rt_sigprocmask       14 135 "ippz"   Handled(answer_quickly()) Bookkeeping Quick;

    // Time.
    gettimeofday         96 169 "pp"     Handled(read_calendar(time, zone));
    time                201   _ "p"      Handled(read_seconds(address));
    alarm                37   _ "i"      Handled(alarm(seconds));
    setitimer            38 103 "ipp"    Handled((which, new, old) =>
        swap_setting(TimerName::Interval(which), 0, new, old));
    getitimer            36 102 "ip"     Handled((which, old) =>
        swap_setting(TimerName::Interval(which), 0, 0, old));
    timer_create        222 107 "ipp"    Handled(create_timer(clock, event, id_address));
    timer_settime       223 110 "ixpp"   Handled((id, flags, new, old) =>
        swap_setting(TimerName::Posix(id), flags, new, old));
    timer_gettime       224 108 "ip"     Handled((id, old) => swap_setting(TimerName::Posix(id), 0, 0, old));
    timer_getoverrun    225 109 "i"      Handled(show_overrun(id));
    timer_delete        226 111 "i"      Handled(delete_timer(id));
    timerfd_create      283  85 "ix"     Handled(create_file_timer(clock));
    timerfd_settime     286  86 "ixpp"   Handled((fd, flags, new, old) =>
        swap_setting(TimerName::File(fd), flags, new, old));
    timerfd_gettime     287  87 "ip"     Handled((fd, old) => swap_setting(TimerName::File(fd), 0, 0, old));

    // Randomness and the machine.
    getrandom           318 278 "ozx"    Handled(read_random(buffer, length, flags));
    getcpu              309 168 "pp"     Handled(show_cpu(cpu, node));
    sysinfo              99 179 "p"      Handled(show_system(address));
    getrusage            98 165 "ip"     Handled(show_usage(who, address));
    times               100 153 "p"      Handled(show_times(address));
    clock_getres        229 114 "ip"     Handled(show_resolution(clock, address));
    adjtimex            159 171 "p"      Handled(adjust_clock(address));
    clock_adjtime       305 266 "ip"     Handled((_, address) => adjust_clock(address));
    mincore              27 232 "pzp"    Handled((_, length, vector) => show_residence(length, vector));
    uname                63 160 "p"      Handled(pass_to_interceptor()) Bookkeeping;

    // Memory, and System V objects.
    mmap                  9 222 "pzxxiz" Handled((_, _, access, flags, fd) =>
        map_memory(access, flags, fd)) Bookkeeping GivesAddress;
    mremap               25 216 "pzzx"   Handled(resize_memory()) Bookkeeping GivesAddress;
    brk                  12 214 "p"      Handled(resize_memory()) Bookkeeping GivesAddress;
    mprotect             10 226 "pzx"    Handled(allow_writes(start, length)) Bookkeeping;
    pkey_mprotect       329 288 "pzxi"   Handled(allow_writes(start, length)) Bookkeeping;
    shmget               29 194 "izx"    Handled(get_segment(key, bytes, flags));
    shmat                30 196 "ipx"    Handled(attach_segment(id, address, flags)) GivesAddress;
    shmdt                67 197 "p"      Handled(detach_segment(address));
    shmctl               31 195 "iip"    Handled(control_segment(id, command, address));
    semget               64 190 "iix"    Handled(get_semaphores(key, count, flags));
    semop                65 193 "ipz"    Handled((id, address, count) =>
        change_semaphores(id, address, count, 0));
    semtimedop          220 192 "ipzt"   Handled(change_semaphores(id, address, count, timeout));
    semctl               66 191 "iii"    Handled(control_semaphores(id, index, command, argument));

    // Signals.
    kill                 62 129 "ii"     Handled((id, signal) =>
        send_signal(Receiver::Processes(id), signal, 0));
    tkill               200 130 "ii"     Handled((id, signal) =>
        send_signal(Receiver::Thread(0, id), signal, 0));
    tgkill              234 131 "iii"    Handled((process, id, signal) =>
        send_signal(Receiver::Thread(process, id), signal, 0));
    rt_sigqueueinfo     129 138 "iip"    Handled((id, signal, info) =>
        send_signal(Receiver::Processes(id), signal, info));
    rt_tgsigqueueinfo   297 240 "iiip"   Handled((process, id, signal, info) =>
        send_signal(Receiver::Thread(process, id), signal, info));
    pidfd_send_signal   424 424 "iipx"   Handled((fd, signal, info) =>
        send_signal(Receiver::Behind(fd), signal, info));
    pause                34   _ ""       Handled(pause());
    rt_sigsuspend       130 133 "pz"     Handled(pause_with_mask(mask));
    rt_sigtimedwait     128 137 "pptz"   Handled(wait_for_signal());
    rt_sigaction         13 134 "ippz"   Handled(set_handler()) Bookkeeping Quick;
    sigaltstack         131 132 "pp"     Handled(set_signal_stack(new, old)) Bookkeeping;
    rt_sigpending       127 136 "pz"     Handled(list_pending_signals(address, set_bytes));
    rt_sigreturn         15 139 ""       Handled(leave_handler()) Bookkeeping;
    signalfd            282   _ "ipz"    Handled((_, mask) => open_signal_file(mask));
    signalfd4           289  74 "ipzx"   Handled((_, mask) => open_signal_file(mask));

    // Processes and threads.
    clone                56 220 "xp"     Handled(clone_task());
    fork                 57   _ ""       Handled(() => fork_task(0));
    vfork                58   _ ""       Handled(() => fork_task(libc::CLONE_VM | libc::CLONE_VFORK));
    exit                 60  93 "i"      Handled(exit_thread());
    exit_group          231  94 "i"      Handled(exit_process()) Bookkeeping;
    wait4                61 260 "ipxp"   Handled(wait_for_stop_or_child(id, status));
    waitid              247  95 "iipxp"  Handled(wait_for_child());
    prctl               157 167 "i"      Handled((option, a, b, c, d) =>
        configure(option, [a, b, c, d])) Bookkeeping;
    set_tid_address     218  96 "p"      Handled(set_cleared_word(address)) Bookkeeping;
    set_robust_list     273  99 "pz"     Handled(set_robust_list(head, length)) Bookkeeping;
    get_robust_list     274 100 "ipp"    Handled(show_robust_list(id, head, length)) Bookkeeping;
    pidfd_open          434 434 "ix"     Handled(open_pidfd(id, flags));
    ptrace              101 117 "iipp"   Handled(trace_parent(request, id, kind, data));
    getppid             110 173 ""       Handled(show_parent()) Bookkeeping;
    getpgrp             111   _ ""       Handled(show_own_group()) Bookkeeping;
    getpgid             121 155 "i"      Handled(show_group(id)) Bookkeeping;
    setpgid             109 154 "ii"     Handled(set_group(id, group)) Bookkeeping;
    getsid              124 156 "i"      Handled(show_session(id)) Bookkeeping;
    setsid              112 157 ""       Handled(start_session()) Bookkeeping;

    // Limits and priorities.
    prlimit64           302 261 "iipp"   Handled(access_limit(id, resource, new, old)) Bookkeeping;
    getrlimit            97 163 "ip"     Handled((resource, old) =>
        access_limit(0, resource, 0, old)) Bookkeeping;
    setrlimit           160 164 "ip"     Handled((resource, new) =>
        access_limit(0, resource, new, 0)) Bookkeeping;
    getpriority         140 141 "ii"     Handled((kind, id) =>
        access_priority(kind, id, Priority::Nice)) Bookkeeping;
    setpriority         141 140 "iii"    Handled((kind, id, nice) =>
        access_priority(kind, id, Priority::SetNice(nice))) Bookkeeping;
    ioprio_get          252  31 "ii"     Handled((kind, id) =>
        access_io_priority(kind, id, Priority::Io)) Bookkeeping;
    ioprio_set          251  30 "iii"    Handled((kind, id, value) =>
        access_io_priority(kind, id, Priority::SetIo(value))) Bookkeeping;
    sched_getaffinity   204 123 "iip"    Handled((id, size, mask) =>
        access_priority(libc::PRIO_PROCESS, id, Priority::Cpus { size, mask })) Bookkeeping;
    sched_setaffinity   203 122 "iip"    Handled((id, size, mask) =>
        access_priority(libc::PRIO_PROCESS, id, Priority::SetCpus { size, mask })) Bookkeeping;
    sched_getscheduler  145 120 "i"      Handled((id) =>
        access_scheduling(id, Priority::Scheduler)) Bookkeeping;
    sched_setscheduler  144 119 "iip"    Handled((id, policy, address) =>
        access_scheduling(id, Priority::SetScheduler { policy, address })) Bookkeeping;
    sched_getparam      143 121 "ip"     Handled((id, address) =>
        access_scheduling(id, Priority::Parameter { address })) Bookkeeping;
    sched_setparam      142 118 "ip"     Handled((id, address) =>
        access_scheduling(id, Priority::SetParameter { address })) Bookkeeping;
    sched_getattr       315 275 "ipix"   Handled((id, address, size, flags) =>
        access_scheduling(id, Priority::Attributes { address, size, flags })) Bookkeeping;
    sched_setattr       314 274 "ipx"    Handled((id, address, flags) =>
        access_scheduling(id, Priority::SetAttributes { address, flags })) Bookkeeping;
    sched_rr_get_interval 148 127 "ip"   Handled((id, address) =>
        access_scheduling(id, Priority::Slice { address })) Bookkeeping;

    // Credentials.
    umask                95 166 "m"      Handled(set_umask(mask)) Bookkeeping;
    setuid              105 146 "i"      Handled((id) =>
        change_ids(IdKind::User, IdChange::One(id))) Bookkeeping;
    setreuid            113 145 "ii"     Handled((real, effective) =>
        change_ids(IdKind::User, IdChange::Two([real, effective]))) Bookkeeping;
    setresuid           117 147 "iii"    Handled((real, effective, saved) =>
        change_ids(IdKind::User, IdChange::Three([real, effective, saved]))) Bookkeeping;
    setfsuid            122 151 "i"      Handled((id) =>
        change_ids(IdKind::User, IdChange::ForFiles(id))) Bookkeeping;
    getuid              102 174 ""       Handled(() => show_real_id(IdKind::User)) Bookkeeping ContainerOnly;
    geteuid             107 175 ""       Handled(() =>
        show_effective_id(IdKind::User)) Bookkeeping ContainerOnly;
    getresuid           118 148 "ppp"    Handled((real, effective, saved) =>
        show_ids(IdKind::User, [real, effective, saved])) Bookkeeping ContainerOnly;
    setgid              106 144 "i"      Handled((id) =>
        change_ids(IdKind::Group, IdChange::One(id))) Bookkeeping;
    setregid            114 143 "ii"     Handled((real, effective) =>
        change_ids(IdKind::Group, IdChange::Two([real, effective]))) Bookkeeping;
    setresgid           119 149 "iii"    Handled((real, effective, saved) =>
        change_ids(IdKind::Group, IdChange::Three([real, effective, saved]))) Bookkeeping;
    setfsgid            123 152 "i"      Handled((id) =>
        change_ids(IdKind::Group, IdChange::ForFiles(id))) Bookkeeping;
    getgid              104 176 ""       Handled(() => show_real_id(IdKind::Group)) Bookkeeping ContainerOnly;
    getegid             108 177 ""       Handled(() =>
        show_effective_id(IdKind::Group)) Bookkeeping ContainerOnly;
    getresgid           120 150 "ppp"    Handled((real, effective, saved) =>
        show_ids(IdKind::Group, [real, effective, saved])) Bookkeeping ContainerOnly;
    setgroups           116 159 "ip"     Handled(change_groups(count, address)) Bookkeeping;
    getgroups           115 158 "ip"     Handled(show_groups(capacity, address)) Bookkeeping ContainerOnly;
    capget              125  90 "pp"     Handled(show_capabilities(header, data)) Bookkeeping;
    capset              126  91 "pp"     Handled(change_capabilities(header, data)) Bookkeeping;

    // Memory belongs to the process.
    munmap               11 215 "pz"     Passed;
    madvise              28 233 "pzi"    Passed;
    mlock               149 228 "pz"     Passed;
    munlock             150 229 "pz"     Passed;
    mlock2              325 284 "pzx"    Passed;
    mlockall            151 230 "x"      Passed;
    munlockall          152 231 ""       Passed;
    membarrier          324 283 "ix"     Passed;
    memfd_create        319 279 "sx"     Passed;
    get_mempolicy       239 236 "ppzpx"  Passed;
    set_mempolicy       238 237 "ipz"    Passed;
    mbind               237 235 "pzipzx" Passed;
    set_mempolicy_home_node 450 450 "pzzx" Passed;
    pkey_free           331 290 "i"      Passed;
    remap_file_pages    216 234 "pzxzx"  Passed;
    map_shadow_stack    453 453 "pzx"    Passed;
    mseal               462 462 "pzx"    Passed;
    modify_ldt          154   _ "ipz"    Passed;
    set_thread_area     205   _ "p"      Passed;
    get_thread_area     211   _ "p"      Passed;

    // These concern an open file, never wait, and change no inode.
    lseek                 8  62 "izi"    Passed;
    fchdir               81  50 "i"      Passed;
    fadvise64           221 223 "izzi"   Passed;
    readahead           187 213 "izz"    Passed;

    // These are attributes of the process, or constants.
    restart_syscall     219 128 ""       Passed;
    arch_prctl          158   _ "xp"     Passed;
    personality         135  92 "x"      Passed;
    sched_get_priority_min 147 126 "i"   Passed;
    sched_get_priority_max 146 125 "i"   Passed;

    // Libraries fall back to other calls.
    rseq                334 293 "pixx"   Absent OftenFails;
    io_uring_setup      425 425 "?"      Absent Probed;
    io_uring_enter      426 426 "?"      Absent;
    io_uring_register   427 427 "?"      Absent;
    io_pgetevents       333 292 "?"      Absent;
    openat2             437 437 "dspz"   Absent;
    futex_waitv         449 449 "?"      Absent;
    futex_wake          454 454 "?"      Absent;
    futex_wait          455 455 "?"      Absent;
    futex_requeue       456 456 "?"      Absent;
    name_to_handle_at   303 264 "?"      Absent;
    cachestat           451 451 "?"      Absent;
    statmount           457 457 "?"      Absent;
    listmount           458 458 "?"      Absent;
    setxattrat          463 463 "?"      Absent;
    getxattrat          464 464 "?"      Absent;
    listxattrat         465 465 "?"      Absent;
    removexattrat       466 466 "?"      Absent;
    open_tree_attr      467 467 "?"      Absent;
    file_getattr        468 468 "?"      Absent;
    file_setattr        469 469 "?"      Absent;
    memfd_secret        447 447 "?"      Absent;
    process_madvise     440 440 "?"      Absent;
    process_mrelease    448 448 "?"      Absent;
    migrate_pages       256 238 "?"      Absent;
    move_pages          279 239 "?"      Absent Probed;
    kcmp                312 272 "?"      Absent Probed;
    clone3              435 435 "pz"     Absent Probed OftenFails;
    pkey_alloc          330 289 "?"      Absent OftenFails;

    // A program's own sandbox would hide its calls from the stepper, or forbid those that the stepper
    // injects.
    seccomp             317 277 "?"      Absent;
    landlock_create_ruleset 444 444 "?"  Absent;
    landlock_add_rule   445 445 "?"      Absent;
    landlock_restrict_self 446 446 "?"   Absent;
    lsm_get_self_attr   459 459 "?"      Absent;
    lsm_set_self_attr   460 460 "?"      Absent;
    lsm_list_modules    461 461 "?"      Absent;

    // Linux has removed these, or never had them.
    uselib              134   _ "?"      Absent;
    ustat               136   _ "?"      Absent;
    sysfs               139   _ "?"      Absent;
    _sysctl             156   _ "?"      Absent;
    create_module       174   _ "?"      Absent;
    get_kernel_syms     177   _ "?"      Absent;
    query_module        178   _ "?"      Absent;
    nfsservctl          180  42 "?"      Absent;
    getpmsg             181   _ "?"      Absent;
    putpmsg             182   _ "?"      Absent;
    afs_syscall         183   _ "?"      Absent;
    tuxcall             184   _ "?"      Absent;
    security            185   _ "?"      Absent;
    lookup_dcookie      212  18 "?"      Absent;
    epoll_ctl_old       214   _ "?"      Absent;
    epoll_wait_old      215   _ "?"      Absent;
    vserver             236   _ "?"      Absent;
    uretprobe           335   _ "?"      Absent;

    // These administer or inspect the machine. A default container forbids them too.
    syslog              103 116 "?"      Forbidden;
    vhangup             153  58 "?"      Forbidden;
    settimeofday        164 170 "?"      Forbidden;
    clock_settime       227 112 "?"      Forbidden;
    acct                163  89 "?"      Forbidden;
    swapon              167 224 "?"      Forbidden;
    swapoff             168 225 "?"      Forbidden;
    reboot              169 142 "?"      Forbidden;
    sethostname         170 161 "?"      Forbidden;
    setdomainname       171 162 "?"      Forbidden;
    iopl                172   _ "?"      Forbidden;
    ioperm              173   _ "?"      Forbidden;
    init_module         175 105 "?"      Forbidden;
    finit_module        313 273 "?"      Forbidden;
    delete_module       176 106 "?"      Forbidden;
    quotactl            179  60 "?"      Forbidden;
    quotactl_fd         443 443 "?"      Forbidden;
    kexec_load          246 104 "?"      Forbidden;
    kexec_file_load     320 294 "?"      Forbidden;
    add_key             248 217 "?"      Forbidden;
    request_key         249 218 "?"      Forbidden;
    keyctl              250 219 "?"      Forbidden Probed;
    perf_event_open     298 241 "?"      Forbidden Probed;
    bpf                 321 280 "?"      Forbidden;
    userfaultfd         323 282 "?"      Forbidden Probed;
    fanotify_init       300 262 "?"      Forbidden;
    fanotify_mark       301 263 "?"      Forbidden;
    open_by_handle_at   304 265 "?"      Forbidden;

    // These would lead out of the host.
    process_vm_readv    310 270 "?"      Refused;
    process_vm_writev   311 271 "?"      Refused;
    pidfd_getfd         438 438 "?"      Refused;
    chroot              161  51 "s"      Refused;
    pivot_root          155  41 "?"      Refused;
    mount               165  40 "sssxp"  Refused;
    umount2             166  39 "?"      Refused;
    unshare             272  97 "x"      Refused;
    setns               308 268 "?"      Refused;
    open_tree           428 428 "?"      Refused;
    move_mount          429 429 "?"      Refused;
    fsopen              430 430 "?"      Refused;
    fsconfig            431 431 "?"      Refused;
    fsmount             432 432 "?"      Refused;
    fspick              433 433 "?"      Refused;
    mount_setattr       442 442 "?"      Refused;

    // Not implemented.
    tee                 276  77 "?"      Refused;
    vmsplice            278  75 "?"      Refused;
    msgget               68 186 "?"      Refused;
    msgsnd               69 189 "?"      Refused;
    msgrcv               70 188 "?"      Refused;
    msgctl               71 187 "?"      Refused;
    mq_open             240 180 "?"      Refused;
    mq_unlink           241 181 "?"      Refused;
    mq_timedsend        242 182 "?"      Refused;
    mq_timedreceive     243 183 "?"      Refused;
    mq_notify           244 184 "?"      Refused;
    mq_getsetattr       245 185 "?"      Refused;
} } }

pub(crate) use with_rows;
