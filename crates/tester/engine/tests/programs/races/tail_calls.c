// An interpreter with the shape of a CPython that was built with --with-tail-call-interp. Two threads lose an
// update if one is held between two bytecodes. As in 3.14, the handlers know their table, and with PASSES_TABLE
// they get it as an argument, as in 3.15.
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

typedef void (*handler)(const unsigned char *next, const void *table, long value);
long PyCode_Type[64], PyFrame_Type[64], _PyRuntime[64];
static volatile long count;

// The table lies between other addresses of code.
struct tables {
    handler before[2], own[256], after[6];
};
static const struct tables tables;

#ifdef PASSES_TABLE
#define TABLE ((const handler *)table)
#else
#define TABLE tables.own
#endif
#define HANDLER(name, work) \
    static void name(const unsigned char *next, const void *table, long value) { \
        work; \
        TABLE[next[2]](next + 2, table, value); \
    }
#define FOUR(f, n) f(n##0) f(n##1) f(n##2) f(n##3)
#define SIXTEEN(f, n) FOUR(f, n##0) FOUR(f, n##1) FOUR(f, n##2) FOUR(f, n##3)
#define ALL(f) SIXTEEN(f, 1) SIXTEEN(f, 2) SIXTEEN(f, 3) SIXTEEN(f, 4)
#define ADDING(n) HANDLER(add_##n, value += n - 99)
#define ENTRY(n) add_##n,

ALL(ADDING)
HANDLER(load, value = count)
HANDLER(store, count = value)

// BOLT leaves the functions that never ran in a section of their own.
__attribute__((section(".bolt.org.text"))) static void end(const unsigned char *next, const void *table, long value) {}

static const struct tables tables = {{end, end}, {load, store, ALL(ENTRY)[66 ... 255] = end}, {[0 ... 5] = end}};

__attribute__((noinline)) static void start(const unsigned char *code, const void *table) {
    TABLE[code[0]](code, table, 0);
}

void _PyEval_EvalFrameDefault(const unsigned char *code) {
#ifdef PASSES_TABLE
    const void *volatile table = tables.own;
#else
    const void *volatile table = NULL;
#endif
    start(code, table);
}

static void *work(void *unused) {
    static unsigned char increment[] = {0, 0, 2, 0, 1, 0, 255, 0};
    void (*volatile evaluate)(const unsigned char *) = _PyEval_EvalFrameDefault;
    for (int round = 0; round < 100; round++) {
        evaluate(increment);
        usleep(100);
    }
    return unused;
}

int main(void) {
    pthread_t other;
    pthread_create(&other, NULL, work, NULL);
    work(NULL);
    pthread_join(other, NULL);
    printf("%ld\n", count);
}
