// Threads keep their own values in every register while they wait in different ways, and while a signal's
// handler overwrites them. It prints the order of the rounds, and aborts if a register has changed.
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { THREADS = 4, ROUNDS = 60, WORDS = 16 * 4 + 1 };

static __thread long own_number;
static pthread_t threads[THREADS];
static pthread_barrier_t barrier;
static int has_avx;

#define EACH(text) ".irp n,0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15\n" text "\n.endr\n"
// The constant before `syscall` lets the stepper patch the site.
#define CALL(number, move, kind) \
    __asm__ volatile(EACH(move " 32*\\n(%[in]), %%" kind "\\n") \
                     "ldmxcsr 512(%[in])\n" \
                     "mov %[call], %%eax\n" \
                     "syscall\n" \
                     "stmxcsr 512(%[out])\n" EACH(move " %%" kind "\\n, 32*\\n(%[out])") \
                     : "+D"(after[0]), "+S"(after[1]), "+d"(after[2]) \
                     : [in] "r"(in), [out] "r"(out), [call] "i"(number) \
                     : "rax", "rcx", "r11", "memory", "xmm0", "xmm1", "xmm2", "xmm3", "xmm4", "xmm5", "xmm6", \
                       "xmm7", "xmm8", "xmm9", "xmm10", "xmm11", "xmm12", "xmm13", "xmm14", "xmm15")
#define CHECK(number, first, second, third) \
    do { \
        long before[] = {(long)(first), (long)(second), (long)(third)}, after[3]; \
        memcpy(after, before, sizeof before); \
        if (has_avx) CALL(number, "vmovdqu", "ymm"); \
        else CALL(number, "movdqu", "xmm"); \
        if (memcmp(before, after, sizeof before)) abort(); \
    } while (0)

static void overwrite(int signal) { __asm__ volatile(EACH("pcmpeqb %%xmm\\n, %%xmm\\n") ::: "memory"); }

static void *work(void *argument) {
    long number = own_number = (long)argument;
    pthread_barrier_wait(&barrier);
    for (long round = 0; round < ROUNDS; round++) {
        long in[WORDS], out[WORDS] = {0};
        for (int word = 0; word < WORDS; word++) in[word] = has_avx || word % 4 < 2 ? number << 32 | round << 8 | word : 0;
        // Each thread has its own rounding mode.
        in[WORDS - 1] = 0x1f80 | number << 13;
        struct timespec pause = {0, 1000 * (rand() % 3000)};
        switch (rand() % 5) {
        case 0: CHECK(SYS_nanosleep, &pause, 0, 0); break;
        case 1: CHECK(SYS_poll, 0, 0, 1); break;
        case 2: CHECK(SYS_sched_yield, 0, 0, 0); break;
        case 3: CHECK(SYS_close, dup(1), 0, 0); break;
        default: pthread_kill(threads[rand() % THREADS], SIGUSR1); continue;
        }
        if (memcmp(in, out, sizeof in) || own_number != number) abort();
        printf("%ld", number);
    }
    pthread_barrier_wait(&barrier);
    return NULL;
}

int main(void) {
    has_avx = __builtin_cpu_supports("avx");
    signal(SIGUSR1, overwrite);
    pthread_barrier_init(&barrier, NULL, THREADS + 1);
    for (long number = 0; number < THREADS; number++) pthread_create(&threads[number], NULL, work, (void *)number);
    pthread_barrier_wait(&barrier);
    pthread_barrier_wait(&barrier);
    puts("");
}
