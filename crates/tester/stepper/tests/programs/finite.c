// Long loops that a probe could mistake for idle ones, or disturb. All must end, with the right result.
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

static int global = 60000000;
static volatile char flag;

static void *release(void *unused) {
    usleep(50000);
    flag = 1;
    return unused;
}

int main(void) {
    int counter = 60000000, far[1024] = {0};
#ifdef __x86_64__
    const char loop[] = "\x80\x3f\x00\x74\xfb\xc3", zero[] = "\x48\xb8\0\0\0\0\0\0\0\0\xc3";
    __asm__ volatile("1: subl $1, %0; jne 1b" : "+m"(counter));
    __asm__ volatile("1: subl $1, %0; jne 1b" : "+m"(global));
    far[999] = 60000000;
    __asm__ volatile("1: decl 8(%0,%1,4); jne 1b" : : "r"(far), "r"(997L) : "memory");
    // These only add to their counters, but use the flags later, or look at the counter without loading it.
    static int late = 60000000, compared, tested;
    __asm__ volatile("1: decl %0; nop; jmp 2f; 2: setne %%al; test %%al, %%al; jne 1b" : "+m"(late) : : "rax");
    __asm__ volatile("1: incl %0; cmp %1, %0; jne 1b" : "+m"(compared) : "r"(60000000));
    __asm__ volatile("1: incl %0; testb $4, 3+%0; je 1b" : "+m"(tested));
    if (late != 0 || compared != 60000000 || tested != 4 << 24) return 1;
    for (int round = 0; round < 10000000; round++) __asm__ volatile("pushf; popf");
#else
    const char loop[] = "\x01\0\x40\x39\xe1\xff\xff\x34\xc0\x03\x5f\xd6";
    const char zero[] = "\0\0\x80\xd2\x1f\x20\x03\xd5\x1f\x20\x03\xd5\xc0\x03\x5f\xd6";
    __asm__ volatile("1: ldxr w9, %0; sub w9, w9, 1; stxr w10, w9, %0; cbnz w10, 1b; cbnz w9, 1b" : "+Q"(counter) : : "x9", "x10");
    __asm__ volatile(".arch_extension lse; 1: stadd %w1, %0; ldr w9, %0; cmp w9, 0; mov w9, 0; bne 1b" : "+Q"(global) : "r"(-1) : "x9");
#endif

    // A compiler at run time replaces a loop in which the thread has waited for a byte by a function that returns 0.
    char *code = mmap(NULL, 4096, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    pthread_t other;
    memcpy(code + 4, loop, sizeof loop);
    __builtin___clear_cache(code, code + 32);
    pthread_create(&other, NULL, release, NULL);
    ((void (*)(volatile char *))(code + 4))(&flag);
    memcpy(code, zero, sizeof zero);
    __builtin___clear_cache(code, code + 32);
    getpid();
    printf("%d %d %d %ld\n", counter, global, far[999], ((long (*)(void))code)());
}
