/* Checks how it was loaded, and prints its names. */
#define _GNU_SOURCE
#include <assert.h>
#include <elf.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

extern const Elf64_Ehdr __ehdr_start;
extern char _start[];
static char zeros[100000];

static void *check(void *unused) {
    for (size_t place = 0; place < sizeof zeros; place++) assert(!zeros[place]++);
    assert(getauxval(AT_PHDR) == (size_t)&__ehdr_start + __ehdr_start.e_phoff);
    assert(getauxval(AT_PHNUM) == __ehdr_start.e_phnum);
    assert(getauxval(AT_ENTRY) == (size_t)_start);
    assert(!getauxval(AT_BASE) || !memcmp((void *)getauxval(AT_BASE), ELFMAG, SELFMAG));
    assert(getauxval(AT_UID) == getuid() && getauxval(AT_EUID) == geteuid());
    assert(getauxval(AT_SECURE) == (getuid() != geteuid()));
    return unused;
}

int main(int count, char **words) {
    char path[256] = "";
    pthread_t thread;
    assert(!pthread_create(&thread, 0, check, 0) && !pthread_join(thread, 0));
    if (count > 1 && !strcmp(words[1], "again")) execl("/proc/self/exe", "other", NULL);
    assert(readlink("/proc/self/exe", path, sizeof path - 1) > 0);
    printf("%s %s %s %d\n", words[0], (char *)getauxval(AT_EXECFN), path, geteuid());
}
