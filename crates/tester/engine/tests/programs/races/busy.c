// One thread polls, while the main thread sleeps.
#include <pthread.h>
#include <sys/select.h>
#include <unistd.h>

static void *poll_for_ever(void *unused) {
    for (;;) select(0, 0, 0, 0, &(struct timeval){0});
    return unused;
}

int main(void) {
    pthread_t thread;
    pthread_create(&thread, 0, poll_for_ever, 0);
    pause();
}
