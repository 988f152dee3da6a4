// Two threads count to 200 in rounds. The argument names the way in which they do it.
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static pthread_mutex_t locks[2] = {PTHREAD_MUTEX_INITIALIZER, PTHREAD_MUTEX_INITIALIZER};
static pthread_barrier_t barrier;
static const char *way;
static long count;

static void increment(long own) {
    if (!strcmp(way, "correct")) {
        __atomic_fetch_add(&count, 1, __ATOMIC_RELAXED);
    } else if (!strcmp(way, "racy")) {
        __asm__ volatile("incq %0" : "+m"(count)); // RACE
    } else {
        pthread_mutex_lock(&locks[own]);
        pthread_mutex_lock(&locks[1 - own]); // DEADLOCK
        count++;
        pthread_mutex_unlock(&locks[0]);
        pthread_mutex_unlock(&locks[1]);
    }
}

static void *work(void *own) {
    for (int round = 0; round < 100; round++) {
        usleep(5000);
        pthread_barrier_wait(&barrier);
        increment((long)own);
    }
    return NULL;
}

int main(int argc, char **argv) {
    pthread_t other;
    way = argv[argc - 1];
    pthread_barrier_init(&barrier, NULL, 2);
    pthread_create(&other, NULL, work, (void *)1);
    work(0);
    pthread_join(other, NULL);
    // A child inherits the breakpoints.
    if (fork() == 0) {
        increment(0);
        printf("%ld\n", count - 1);
    }
    wait(NULL);
}
