// Repeats calls with a dangling pointer until their sites are patched, and prints the time that they have taken.
#include <assert.h>
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <sys/select.h>
#include <time.h>

int main(void) {
    void *volatile dangling = (void *)4096;
    struct timespec now;
    for (int round = 0; round < 500; round++) {
        assert(select(1, dangling, NULL, NULL, NULL) == -1 && errno == EFAULT);
        assert(poll(dangling, 1, 0) == -1 && errno == EFAULT);
    }
    clock_gettime(CLOCK_MONOTONIC, &now);
    printf("%ld.%09ld\n", now.tv_sec, now.tv_nsec);
}
