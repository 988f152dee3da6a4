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
    __asm__ volatile("1: subl $1, %0; jne 1b" : "+m"(counter));
    __asm__ volatile("1: subl $1, %0; jne 1b" : "+m"(global));
    far[999] = 60000000;
    __asm__ volatile("1: decl 8(%0,%1,4); jne 1b" : : "r"(far), "r"(997L) : "memory");
    for (int round = 0; round < 10000000; round++) __asm__ volatile("pushf; popf");

    // A compiler at run time replaces a loop in which the thread has waited: `1: cmpb $0, (%rdi); je 1b; ret`.
    char *code = mmap(NULL, 4096, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    pthread_t other;
    memcpy(code + 2, "\x80\x3f\x00\x74\xfb\xc3", 6);
    pthread_create(&other, NULL, release, NULL);
    ((void (*)(volatile char *))(code + 2))(&flag);
    memcpy(code, "\x48\xb8\0\0\0\0\0\0\0\0\xc3", 11);
    getpid();
    printf("%d %d %d %ld\n", counter, global, far[999], ((long (*)(void))code)());
}
