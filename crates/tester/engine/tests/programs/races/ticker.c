// Two threads do the same work every two milliseconds, for ever.
#include <pthread.h>
#include <unistd.h>

static pthread_barrier_t barrier;
static volatile long counts[4];

#define COUNT counts[0]++, counts[1]++, counts[2]++, counts[3]++;
#define FOUR(work) work work work work

static void *tick(void *unused) {
    for (;;) {
        usleep(2000);
        pthread_barrier_wait(&barrier);
        FOUR(FOUR(FOUR(COUNT)))
    }
}

int main(void) {
    pthread_t other;
    pthread_barrier_init(&barrier, NULL, 2);
    pthread_create(&other, NULL, tick, NULL);
    tick(NULL);
}
