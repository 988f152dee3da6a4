// Races that each need another kind of schedule. It prints 200 unless the one that its argument names has happened.
// With -DUNUSED, the executable also has a megabyte of code that never runs, and with -DUSED one that runs first.
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>

typedef void *Work(void *);
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static volatile int street, town, turn, steps, has_failed, is_locked, is_done;

// A reader sees half an address only if none of many writers has got any further.
static void *move(void *unused) {
    if (is_locked) pthread_mutex_lock(&lock);
    street = 1;
    town = 1; // CROWD
    if (is_locked) pthread_mutex_unlock(&lock);
    return unused;
}

static void *visit(void *unused) {
    if (is_locked) pthread_mutex_lock(&lock);
    if (street > town) has_failed = 1;
    if (is_locked) pthread_mutex_unlock(&lock);
    return unused;
}

// Two threads must alternate four times, without waiting for each other.
static void *alternate(void *own) {
    for (int round = 0; round < 6; round++) {
        if (__sync_bool_compare_and_swap(&turn, own != NULL, own == NULL) && ++steps == 5) has_failed = 1;
    }
    return NULL;
}

// One thread must stand still at one point while the other does all of its work.
static void *sample(void *unused) {
    for (int round = 0; round < 30; round++) {
        int before = steps;
        if (steps - before == 30) has_failed = 1;
    }
    return unused;
}

static void *count(void *unused) {
    for (int round = 0; round < 30; round++) __sync_fetch_and_add(&steps, 1);
    return unused;
}

// It is correct, whichever thread has the priority.
static void *spin(void *yields) {
    while (!is_done || has_failed) {
        if (yields) sched_yield();
    }
    return NULL;
}

static void *finish(void *unused) {
    is_done = 1;
    return unused;
}

static void run(Work *first, int count, Work *last) {
    pthread_t threads[count + 1];
    for (long i = 0; i <= count; i++) pthread_create(&threads[i], NULL, i < count ? first : last, (void *)i);
    for (int i = 0; i <= count; i++) pthread_join(threads[i], NULL);
}

#if defined(UNUSED) || defined(USED)
__asm__(".text\n.macro filler\n.type filler\\@, @function\nfiller\\@:\n.rept 40\nmovl $1, (%rdi)\n.endr\n"
        ".size filler\\@, . - filler\\@\n.endm\nfillers:\n.rept 4400\nfiller\n.endr\nret");
#endif
void fillers(int *);

int races(const char *way) {
#ifdef USED
    run(finish, 0, finish);
    fillers(&(int){0});
#endif
    is_locked = !strcmp(way, "correct");
    if (is_locked) run(spin, 2, finish);
    if (is_locked || !strcmp(way, "crowd")) run(move, 24, visit);
    if (!strcmp(way, "alternation")) run(alternate, 1, alternate);
    if (!strcmp(way, "standstill")) run(sample, 1, count);
    return printf("%d\n", has_failed ? 0 : 200) < 0;
}

#ifndef LIBRARY
int main(int count, char **arguments) { return races(arguments[count - 1]); }
#endif
