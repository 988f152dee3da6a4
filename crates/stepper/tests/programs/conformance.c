// Must print the same in real and in virtual time. No line may depend on the speed of the machine, so each case
// waits for a condition, or for a time that can only be too long.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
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
#include <x86intrin.h>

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
    SHOW(__rdtsc() > 0);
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
}
