// Two threads take turns, and each waits for its turn in a loop without system calls.
#include <pthread.h>
#include <stdio.h>
#include <time.h>

static volatile long turn;

static void *play(void *first) {
    for (long own = (long)first; own < 4; own += 2) {
        while (turn != own) {
        }
        // This loop is long but finite, so it must not be interrupted.
        for (int count = 0; count < 50000000; count++) {
        }
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        printf("%ld at %ld\n", own, now.tv_nsec);
        turn++;
    }
    return NULL;
}

int main(void) {
    pthread_t other;
    setbuf(stdout, NULL);
    pthread_create(&other, NULL, play, (void *)1);
    play(0);
    return pthread_join(other, NULL);
}
