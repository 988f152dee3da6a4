// Must print the same in real and in virtual time. No line may depend on the speed of the machine, so each case
// waits for a condition, or for a time that can only be too long.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <spawn.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sendfile.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#ifdef __x86_64__
#define read_counter __builtin_ia32_rdtsc
#else
static uint64_t read_counter(void) {
    uint64_t count;
    __asm__ volatile("mrs %0, cntvct_el0" : "=r"(count));
    return count;
}
#endif

#define SHOW(expression) show(#expression, (errno = 0, (long)(expression)))

static void show(const char *text, long value) { printf("  %s = %ld, errno %d\n", text, value, value < 0 ? errno : 0); }

static volatile sig_atomic_t handled;
static void note_signal(int number) { handled += number > 0; }

static sigset_t block(int how, int number) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, number);
    sigprocmask(how, &set, NULL);
    return set;
}

static void *shared_page(void) { return mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0); }

static int file_with(const char *name, const char *text) {
    int file = open(name, O_RDWR | O_CREAT | O_TRUNC, 0600);
    pwrite(file, text, strlen(text), 0);
    return file;
}

static void print_file(int file) {
    char text[64] = {0};
    pread(file, text, sizeof text - 1, 0);
    printf("  `%s` at %ld\n", text, (long)lseek(file, 0, SEEK_CUR));
}

static void a_trapped_instruction_keeps_a_blocked_handler(void) {
    signal(SIGSEGV, note_signal);
    block(SIG_BLOCK, SIGSEGV);
    SHOW(read_counter() > 0);
    raise(SIGSEGV);
    SHOW(handled);
    block(SIG_UNBLOCK, SIGSEGV);
    SHOW(handled);
}

static void the_death_of_its_owner_frees_a_robust_mutex(void) {
    pthread_mutexattr_t attributes;
    pthread_mutex_t *mutex = shared_page();
    int locked[2];
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_mutex_init(mutex, &attributes);
    pipe(locked);
    if (fork() == 0) {
        pthread_mutex_lock(mutex);
        write(locked[1], "", 1);
        _exit(usleep(50000));
    }
    read(locked[0], &(char){0}, 1);
    SHOW(pthread_mutex_lock(mutex) == EOWNERDEAD);
}

static void a_futex_wakes_another_process_and_only_on_its_word(void) {
    int *words = shared_page();
    if (fork() == 0) _exit(syscall(SYS_futex, words, FUTEX_WAIT, 0, NULL));
    usleep(50000);
    SHOW(syscall(SYS_futex, words + 1, FUTEX_WAKE, 1));
    while (syscall(SYS_futex, words, FUTEX_WAKE, 1) == 0) usleep(1000);
    SHOW(wait(NULL) > 0);
}

static void copies_move_data_and_offsets(void) {
    int source = file_with("source", "0123456789"), sink = file_with("sink", ""), ends[2];
    off_t offset = 7;
    pipe(ends);
    SHOW(sendfile(sink, source, NULL, 2));
    SHOW(sendfile(sink, source, &offset, 100));
    SHOW(offset);
    SHOW(copy_file_range(source, NULL, sink, NULL, 3, 0));
    SHOW(splice(ends[0], NULL, sink, NULL, 9, SPLICE_F_NONBLOCK));
    SHOW(splice(source, NULL, ends[1], NULL, 2, 0));
    SHOW(splice(ends[0], NULL, sink, NULL, 9, 0));
    SHOW(splice(source, NULL, sink, NULL, 1, 0));
    if (fork() == 0) _exit(usleep(50000) + write(ends[1], "!", 1));
    SHOW(splice(ends[0], NULL, sink, NULL, 9, 0));
    SHOW(sendfile(STDOUT_FILENO, source, NULL, 100));
    SHOW(sendfile(sink, source, NULL, 100));
    print_file(source);
    print_file(sink);
}

static void reads_and_writes_take_flags(void) {
    char text[4] = {0};
    struct iovec in = {text, 3}, out = {"xy", 2};
    int file = file_with("flags", "abcd");
    SHOW(pwritev2(file, &out, 1, 1, RWF_DSYNC));
    SHOW(pwritev2(file, &out, 1, 0, RWF_APPEND));
    SHOW(preadv2(file, &in, 1, -1, 0));
    SHOW(strcmp(text, "axy"));
    SHOW(pwritev2(STDOUT_FILENO, &out, 1, -1, 0));
    SHOW(pwrite(STDOUT_FILENO, "x", 1, 0));
    SHOW(fsync(STDOUT_FILENO));
    print_file(file);
}

static void a_large_message_is_sent_whole(void) {
    static char bytes[3 << 20];
    int ends[2];
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    if (fork() == 0) {
        for (close(ends[0]); read(ends[1], bytes, sizeof bytes) > 0;) {}
        _exit(0);
    }
    struct iovec halves[] = {{bytes, 1 << 20}, {bytes, 2 << 20}};
    SHOW(sendmsg(ends[0], &(struct msghdr){.msg_iov = halves, .msg_iovlen = 2}, 0));
}

static void input_raises_sigio(void) {
    int ends[2];
    pipe(ends);
    signal(SIGIO, note_signal);
    block(SIG_BLOCK, SIGIO);
    SHOW(fcntl(ends[0], F_SETOWN, getpid()));
    SHOW(fcntl(ends[0], F_GETOWN) == getpid());
    fcntl(ends[0], F_SETFL, O_ASYNC);
    pid_t child = fork();
    if (child == 0) _exit(usleep(50000) + write(ends[1], "", 1) + pause());
    SHOW(sigsuspend(&(sigset_t){0}));
    SHOW(handled);
    kill(child, SIGKILL);
}

static void a_mask_applies_even_without_waiting(void) {
    signal(SIGUSR1, note_signal);
    block(SIG_BLOCK, SIGUSR1);
    raise(SIGUSR1);
    SHOW(ppoll(NULL, 0, &(struct timespec){0}, &(sigset_t){0}));
    SHOW(handled);
}

static void a_timer_has_one_signal_pending(void) {
    timer_t timer;
    sigset_t set = block(SIG_BLOCK, SIGRTMIN);
    timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGRTMIN}, &timer);
    timer_settime(timer, 0, &(struct itimerspec){{0, 1000000}, {0, 1000000}}, NULL);
    usleep(100000);
    SHOW(sigwaitinfo(&set, NULL) == SIGRTMIN);
    SHOW(timer_getoverrun(timer) > 50);
}

static void an_unread_timerfd_has_one_edge(void) {
    int timer = timerfd_create(CLOCK_MONOTONIC, 0), poller = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN | EPOLLET};
    uint64_t count = 0;
    epoll_ctl(poller, EPOLL_CTL_ADD, timer, &event);
    timerfd_settime(timer, 0, &(struct itimerspec){{0, 10000000}, {0, 10000000}}, NULL);
    SHOW(epoll_wait(poller, &event, 1, -1));
    SHOW(epoll_wait(poller, &event, 1, 100));
    SHOW(read(timer, &count, sizeof count));
    SHOW(count >= 10);
    SHOW(epoll_wait(poller, &event, 1, -1));
}

static void a_signalfd_can_be_polled_and_read(void) {
    sigset_t set = block(SIG_BLOCK, SIGCHLD);
    int signals = signalfd(-1, &set, SFD_NONBLOCK), poller = epoll_create1(0);
    struct epoll_event event = {.events = EPOLLIN};
    struct signalfd_siginfo info;
    epoll_ctl(poller, EPOLL_CTL_ADD, signals, &event);
    SHOW(read(signals, &info, sizeof info));
    pid_t child = fork();
    if (child == 0) _exit(usleep(50000) + 7);
    SHOW(epoll_wait(poller, &event, 1, -1));
    SHOW(read(signals, &info, 8));
    SHOW(read(signals, &info, sizeof info));
    SHOW(info.ssi_signo == SIGCHLD && info.ssi_code == CLD_EXITED && info.ssi_pid == child && info.ssi_status == 7);
    SHOW(epoll_wait(poller, &event, 1, 0));
    set = block(SIG_BLOCK, SIGUSR2);
    SHOW(signalfd(signals, &set, 0) == signals);
    fcntl(signals, F_SETFL, 0);
    if ((child = fork()) == 0) _exit(usleep(50000) + kill(getppid(), SIGUSR2));
    SHOW(read(signals, &info, sizeof info));
    SHOW(info.ssi_signo);
    // The file stays in the epoll set while the child has it open.
    waitpid(child, NULL, 0);
    raise(SIGUSR2);
    close(signals);
    SHOW(epoll_wait(poller, &event, 1, 0));
}

static void a_socket_knows_its_peer(void) {
    int ends[2];
    struct ucred peer;
    socketpair(AF_UNIX, SOCK_STREAM, 0, ends);
    SHOW(getsockopt(ends[0], SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer}));
    SHOW(peer.pid == getpid());
}

static void reading_the_calendar_is_cheap(void) {
    struct timeval now;
    struct timespec precise;
    clock_t start = clock();
    for (int round = 0; round < 20000; round++) gettimeofday(&now, NULL), time(NULL);
    SHOW(clock() - start < CLOCKS_PER_SEC);
    clock_gettime(CLOCK_REALTIME, &precise);
    SHOW(now.tv_usec < 1000000 && labs(precise.tv_sec - now.tv_sec) < 100 && labs(time(NULL) - now.tv_sec) < 100);
}

static void a_file_keeps_its_inode_and_gets_the_time_of_its_last_write(void) {
    struct stat before, after, other;
    int file = file_with("old", "a");
    fstat(file, &before);
    usleep(50000);
    write(file, "b", 1);
    rename("old", "new");
    stat("new", &after);
    fstat(file_with("old", ""), &other);
    SHOW(before.st_ino == after.st_ino && after.st_ino != other.st_ino);
    SHOW(memcmp(&before.st_mtim, &after.st_mtim, sizeof before.st_mtim) != 0);
    SHOW(labs(time(NULL) - after.st_mtime) < 100);
}

static pthread_t start(void *(*body)(void *), long argument) {
    pthread_t thread;
    pthread_create(&thread, NULL, body, (void *)argument);
    return thread;
}

static long join(pthread_t thread) {
    void *result;
    pthread_join(thread, &result);
    return (long)result;
}

static __thread long own;
static void mark_thread(int number) { own = number; }

static void *await_mark(void *file) {
    sigset_t set = block(SIG_UNBLOCK, SIGUSR1);
    char name[16];
    prctl(PR_SET_NAME, "a name that is too long");
    prctl(PR_GET_NAME, name);
    return (void *)(read((long)file, &set, 1) * 100 + own + strlen(name) * 1000);
}

static void each_thread_has_its_own_signals_and_name(void) {
    int ends[2];
    char name[16];
    pipe(ends);
    block(SIG_BLOCK, SIGUSR1);
    for (int flags = 0; flags <= SA_RESTART; flags += SA_RESTART) {
        sigaction(SIGUSR1, &(struct sigaction){.sa_handler = mark_thread, .sa_flags = flags}, NULL);
        pthread_t thread = start(await_mark, ends[0]);
        if (flags) {
            kill(getpid(), SIGUSR1);
            write(ends[1], "", 1);
            SHOW(join(thread));
        } else {
            void *result;
            while (pthread_tryjoin_np(thread, &result) != 0) pthread_kill(thread, SIGUSR1), usleep(1000);
            SHOW(result);
        }
    }
    prctl(PR_GET_NAME, name);
    SHOW(own + strcmp(name, "conformance"));
}

// The sums stay in vector registers during the calls.
static __attribute__((optimize("O2"))) void *add_up(void *first) {
    double sum = (long)first;
    own = (long)first;
    for (int round = 0; round < 3000; round++) {
#ifdef __x86_64__
        __asm__ volatile("mov $24, %%eax; syscall" : "+x"(sum) : : "rax", "rcx", "r11");
#else
        __asm__ volatile("mov x8, 124; svc 0" : "+w"(sum) : : "x0", "x8");
#endif
        sum += own * 0.5;
    }
    return (void *)(long)sum;
}

static void compute(int number) { handled = handled * 1.5 / (number + 0.25) + 1; }

static void switches_and_handlers_keep_the_registers(void) {
    signal(SIGALRM, compute);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, 2000}, {0, 2000}}, NULL);
    pthread_t threads[] = {start(add_up, 2), start(add_up, 4)};
    SHOW(add_up((void *)6));
    SHOW(join(threads[0]));
    SHOW(join(threads[1]));
}

static sigjmp_buf escape;
static char *guarded;

static void on_fault(int number, siginfo_t *info, void *context) {
    stack_t stack;
    sigaltstack(NULL, &stack);
    handled = stack.ss_flags + 10 * sigismember(&((ucontext_t *)context)->uc_sigmask, SIGUSR2);
    if (info->si_addr != guarded) siglongjmp(escape, number);
    mprotect(guarded, 4096, PROT_WRITE);
}

static int recurse(int depth) { return recurse(depth + 1) + 1; }

static int descend(int depth) {
    volatile char room[1500] = {0};
    return depth == 0 ? 0 : raise(SIGUSR1) + descend(depth - 1) + room[0];
}

static void faults_are_handled_on_the_alternate_stack(void) {
    signal(SIGUSR1, note_signal);
    SHOW(descend(500) + handled);
    guarded = mmap(NULL, 4096, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    sigaltstack(&(stack_t){malloc(1 << 16), 0, 1 << 16}, NULL);
    sigaction(SIGSEGV, &(struct sigaction){.sa_sigaction = on_fault, .sa_flags = SA_SIGINFO | SA_ONSTACK}, NULL);
    block(SIG_BLOCK, SIGUSR2);
    long errors = 0;
    for (int round = 0; round < 20; round++) errors += syscall(SYS_futex, guarded, FUTEX_WAIT_PRIVATE, 0, NULL) * errno;
    for (int round = 0; round < 20; round++) errors += syscall(SYS_rt_sigprocmask, ~0, guarded, NULL, 8) * errno;
    SHOW(errors);
    *guarded = 1;
    SHOW(handled);
    int number = sigsetjmp(escape, 1);
    SHOW(number ? number : recurse(0));
}

static int status_of(pid_t child) {
    int status;
    return waitpid(child, &status, 0) < 0 ? -1 : status;
}

static void *sleep_for_ever(void *unused) { return (void *)(long)pause(); }
static void *outlive(void *first) { _exit(join((pthread_t)first)); }

static void a_process_ends_with_its_last_thread_or_a_signal(void) {
    pthread_t sleeper = start(sleep_for_ever, 0);
    pthread_cancel(sleeper);
    SHOW(join(sleeper));
    pid_t child = fork();
    if (child == 0) start(outlive, pthread_self()), pthread_exit((void *)5);
    SHOW(status_of(child));
    int ends[2];
    pipe(ends), close(ends[0]);
    if ((child = fork()) == 0) start(sleep_for_ever, 0), _exit(write(ends[1], "", 1));
    SHOW(status_of(child));
    SHOW(posix_spawnp(&child, "no-such-program", NULL, NULL, (char *[]){"", NULL}, environ));
    posix_spawnp(&child, "sh", NULL, NULL, (char *[]){"sh", "-c", "kill -USR1 $$", NULL}, environ);
    int pidfd = syscall(SYS_pidfd_open, child, 0);
    siginfo_t info;
    SHOW(poll(&(struct pollfd){pidfd, POLLIN}, 1, -1));
    SHOW(waitid(P_PIDFD, pidfd, &info, WEXITED | WNOWAIT) + info.si_code * 100 + info.si_status);
    SHOW(kill(child, 0) + status_of(child));
    SHOW(kill(child, 0));
    signal(SIGCHLD, SIG_IGN);
    if (fork() == 0) _exit(0);
    SHOW(wait(NULL));
}

static void a_handler_runs_when_its_signal_is_due_and_no_sooner(void) {
    int ends[2];
    pipe(ends);
    signal(SIGCHLD, note_signal);
    block(SIG_BLOCK, SIGCHLD);
    pid_t child = fork();
    if (child == 0) sigsuspend(&(sigset_t){0});
    usleep(50000);
    SHOW(kill(child, SIGTERM) + status_of(child) + handled);
    block(SIG_UNBLOCK, SIGCHLD);
    if (fork() == 0) _exit(usleep(50000));
    close(ends[1]);
    SHOW(read(ends[0], &child, 1));
    while (handled < 2) {}
}

static void processes_form_a_tree_with_groups(void) {
    int ends[2];
    pipe(ends);
    SHOW(setsid() == getpid());
    SHOW(setsid());
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    pid_t child = fork();
    if (child == 0) {
        setpgid(0, 0);
        for (int number = 0; number <= SIGHUP; number++) {
            if (fork() == 0) _exit(prctl(PR_SET_PDEATHSIG, number) + write(ends[1], "", 1) + pause());
        }
        pause();
    }
    for (int round = 0; round < 2; round++) read(ends[0], &(char){0}, 1);
    SHOW(getpgid(child) == child && getsid(child) == getpid() && getpgrp() == getpid());
    SHOW(waitpid(0, NULL, WNOHANG));
    SHOW(kill(child, SIGKILL) + status_of(child));
    SHOW(status_of(-child));
    SHOW(kill(-child, SIGTERM) + status_of(-1));
    SHOW(kill(-child, SIGTERM));
}

static void *lock_two(void *mutexes) {
    for (int index = 0; index < 2; index++) pthread_mutex_lock((pthread_mutex_t *)mutexes + index);
    return NULL;
}

static void a_robust_mutex_without_waiters_reports_its_dead_owner(void) {
    pthread_mutexattr_t attributes;
    pthread_mutex_t *mutexes = shared_page();
    pthread_t thread;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    for (int index = 0; index < 7; index++) pthread_mutex_init(mutexes + index, &attributes);
    pthread_create(&thread, NULL, lock_two, mutexes);
    pthread_join(thread, NULL);
    for (int is_killed = 0; is_killed < 2; is_killed++) {
        if (fork() == 0) {
            lock_two(mutexes + 2 + 2 * is_killed);
            if (is_killed) raise(SIGKILL);
            _exit(0);
        }
        wait(NULL);
    }
    for (int index = 0; index < 7; index++) SHOW(pthread_mutex_trylock(mutexes + index));
}

static void the_last_descriptor_below_a_hard_limit_works(void) {
    struct rlimit limit = {20, 20};
    SHOW(setrlimit(RLIMIT_NOFILE, &limit));
    int last = -1;
    for (int file; (file = open("limited", O_WRONLY | O_CREAT, 0600)) >= 0;) last = file;
    SHOW(write(last, "a", 1));
    SHOW(dup(last));
    SHOW(syscall(SYS_getrlimit, RLIMIT_NOFILE, &limit));
    SHOW(limit.rlim_max);
    SHOW(setrlimit(RLIMIT_NOFILE, &(struct rlimit){21, 20}));
    SHOW(setrlimit(RLIMIT_NOFILE, &(struct rlimit){21, 21}));
}

static void an_undumpable_process_can_use_files(void) {
    SHOW(prctl(PR_SET_DUMPABLE, 0L));
    SHOW(prctl(PR_GET_DUMPABLE));
    SHOW(write(open("undumpable", O_WRONLY | O_CREAT, 0600), "a", 1));
    SHOW(prctl(PR_SET_DUMPABLE, 2L));
}

static void a_process_finds_its_capabilities_by_its_id(void) {
    int header[2] = {0x20080522, 0}, own[6] = {0}, by_id[6] = {0};
    SHOW(syscall(SYS_capget, header, own));
    header[1] = getpid();
    SHOW(syscall(SYS_capget, header, by_id));
    SHOW(memcmp(own, by_id, sizeof own));
    SHOW(syscall(SYS_capset, header, by_id));
    SHOW(header[1] == getpid());
}

static void the_wrong_end_of_a_pipe_fails_at_once(void) {
    int ends[2];
    pipe(ends);
    SHOW(write(ends[0], "a", 1));
    SHOW(read(ends[1], &(char){0}, 1));
}

// The loop has the guest take the calls that follow it.
static void actions_can_be_swapped_in_bulk(void) {
    struct { void (*handler)(int); unsigned long flags, restorer, mask; } raw = {SIG_IGN, SA_RESTART, 0, -1}, old;
    struct sigaction seen;
    sigset_t pending;
    for (int round = 0; round < 2; round++) {
        for (int number = 1; number < 32; number++) signal(number, round ? SIG_DFL : note_signal);
        for (int number = 0; number < 16; number++) syscall(SYS_rt_sigaction, SIGUSR2, NULL, &old, 8);
    }
    SHOW(syscall(SYS_rt_sigaction, 65, NULL, &old, 8));
    SHOW(syscall(SYS_rt_sigaction, SIGKILL, &raw, NULL, 8));
    SHOW(syscall(SYS_rt_sigaction, SIGUSR2, &raw, NULL, 4));
    SHOW(syscall(SYS_rt_sigaction, SIGUSR2, 8L, NULL, 8));
    SHOW(syscall(SYS_rt_sigaction, SIGUSR2, &raw, 8L, 8));
    SHOW((syscall(SYS_rt_sigaction, SIGUSR2, NULL, &old, 8), old.mask));
    SHOW(raise(SIGUSR2));

    sigaction(SIGUSR1, &(struct sigaction){.sa_handler = note_signal, .sa_flags = SA_RESETHAND}, NULL);
    if (fork() == 0) {
        SHOW(signal(SIGUSR1, SIG_IGN) == note_signal);
        _exit(0);
    }
    wait(NULL);
    SHOW((sigaction(SIGUSR1, NULL, &seen), seen.sa_handler == note_signal));
    SHOW((raise(SIGUSR1), handled));
    SHOW((sigaction(SIGUSR1, NULL, &seen), seen.sa_handler == SIG_DFL));

    block(SIG_BLOCK, SIGUSR1);
    raise(SIGUSR1);
    signal(SIGUSR1, SIG_IGN);
    signal(SIGUSR1, note_signal);
    SHOW((sigpending(&pending), sigismember(&pending, SIGUSR1)));
}

#define CHECK(name) check(#name, name)

static void check(const char *name, void (*body)(void)) {
    int status;
    puts(name);
    if (fork() == 0) {
        body();
        _exit(0);
    }
    wait(&status);
    if (status != 0) exit(1);
}

int main(void) {
    setbuf(stdout, NULL);
    // Outside virtual time, ignored signals are inherited, as from nohup.
    for (int number = 1; number < 32; number++) signal(number, SIG_DFL);
    CHECK(a_trapped_instruction_keeps_a_blocked_handler);
    CHECK(the_death_of_its_owner_frees_a_robust_mutex);
    CHECK(a_futex_wakes_another_process_and_only_on_its_word);
    CHECK(copies_move_data_and_offsets);
    CHECK(reads_and_writes_take_flags);
    CHECK(a_large_message_is_sent_whole);
    CHECK(input_raises_sigio);
    CHECK(a_mask_applies_even_without_waiting);
    CHECK(a_timer_has_one_signal_pending);
    CHECK(an_unread_timerfd_has_one_edge);
    CHECK(a_signalfd_can_be_polled_and_read);
    CHECK(a_socket_knows_its_peer);
    CHECK(reading_the_calendar_is_cheap);
    CHECK(a_file_keeps_its_inode_and_gets_the_time_of_its_last_write);
    CHECK(each_thread_has_its_own_signals_and_name);
    CHECK(actions_can_be_swapped_in_bulk);
    CHECK(switches_and_handlers_keep_the_registers);
    CHECK(faults_are_handled_on_the_alternate_stack);
    CHECK(a_process_ends_with_its_last_thread_or_a_signal);
    CHECK(a_handler_runs_when_its_signal_is_due_and_no_sooner);
    CHECK(processes_form_a_tree_with_groups);
    CHECK(a_robust_mutex_without_waiters_reports_its_dead_owner);
    CHECK(the_last_descriptor_below_a_hard_limit_works);
    CHECK(an_undumpable_process_can_use_files);
    CHECK(a_process_finds_its_capabilities_by_its_id);
    CHECK(the_wrong_end_of_a_pipe_fails_at_once);
}
