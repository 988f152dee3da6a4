// A thread polls under two mutexes that count their acquisitions, as MongoDB's do. The counts must repeat too.
#include <assert.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <unistd.h>

static struct mutex {
    pthread_mutex_t inner;
    atomic_long acquisitions;
} queue = {PTHREAD_MUTEX_INITIALIZER, 0}, state = {PTHREAD_MUTEX_INITIALIZER, 0};
static atomic_long polls;
static int is_done;

static int check(struct mutex *mutex) {
    atomic_fetch_add(&mutex->acquisitions, 1);
    pthread_mutex_lock(&mutex->inner);
    int result = is_done;
    pthread_mutex_unlock(&mutex->inner);
    return result;
}

static void *poll_until_done(void *unused) {
    do {
        atomic_fetch_add(&polls, 1);
    } while (!(check(&queue) + check(&state) + check(&state)));
    return unused;
}

int main(void) {
    pthread_t poller;
    pthread_create(&poller, NULL, poll_until_done, NULL);
    for (int round = 1; round <= 3; round++) {
        usleep(10000);
        pthread_mutex_lock(&queue.inner);
        pthread_mutex_lock(&state.inner);
        is_done = round == 3;
        printf("%ld %ld\n", queue.acquisitions, state.acquisitions);
        pthread_mutex_unlock(&state.inner);
        pthread_mutex_unlock(&queue.inner);
    }
    pthread_join(poller, NULL);
    assert(state.acquisitions == 2 * queue.acquisitions && polls == queue.acquisitions);
}
