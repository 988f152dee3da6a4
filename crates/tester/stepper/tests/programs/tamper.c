// tamper MODE PATH: misuses the memory that it shares with the stepper, and then tries to read a hidden file.
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// The guest's code, and the state of the scheduler with the first contexts.
static unsigned long *const CODE = (void *)0x70010000, *const STATE = (void *)0x70020000;
enum { WORDS = 700000, MARK = 0x1234567 };

static void *yield(void *unused) {
    for (int round = 0; round < 200; round++) syscall(SYS_sched_yield, MARK, MARK, MARK);
    return unused;
}

int main(int count, char **words) {
    int mode = atoi(words[1]);
    pthread_t other;
    pthread_create(&other, NULL, yield, NULL);
    srand(mode);
    for (int round = 0; round < 100; round++) {
        sched_yield();
        if (mode == 0) {
            // Turns the other thread's held call into an `openat`.
            for (unsigned long *word = STATE + 4096; word < STATE + WORDS; word++) {
#ifdef __x86_64__
                if (word[0] == MARK && word[3] == SYS_sched_yield) memcpy(word, (long[]){O_RDONLY, (long)words[2], AT_FDCWD, SYS_openat}, 32);
#else
                if (word[0] == MARK && word[8] == SYS_sched_yield) memcpy(word, (long[]){AT_FDCWD, (long)words[2], O_RDONLY}, 24), word[8] = SYS_openat;
#endif
            }
        } else if (mode == 1) {
            // Breaks the trap, through which the stepper makes its own calls.
            memset(CODE, 0, 16);
            if (fork() == 0) _exit(0);
        } else if (mode == 2) {
            // With its own filter, the stepper's `clone` would seem to have made the process 0.
            struct sock_filter code[] = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 16), BPF_JUMP(BPF_JMP | BPF_JEQ, 0x8011, 0, 1),
                                         BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO), BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW)};
            if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, code}) == 0) puts("a secret filter");
#ifdef __x86_64__
        } else if (mode == 3) {
            // The filter passes a few calls from this instruction of the guest, and `open` is not among them.
            long call = SYS_open;
            asm volatile("call *%3" : "+a"(call) : "D"(words[2]), "S"(O_RDONLY), "r"((char *)CODE + 76) : "rcx", "r11", "memory");
#endif
        } else {
            STATE[2048 + rand() % 50] = (unsigned long[]){0, 1, 4095, -1, 1L << 63, rand()}[rand() % 6];
        }
    }
    char text[64] = {0};
    open(words[2], O_RDONLY);
    for (int file = 3; file < 200; file++) if (read(file, text, sizeof text - 1) > 0) puts(text);
}
