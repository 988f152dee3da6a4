// lent_files FOLDER: repeats the calls that the guest answers for files, and prints their results.
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// All calls go through one site, which is patched after the first few.
#define CALL(name, ...) show(#name, syscall(SYS_##name, __VA_ARGS__))

static const char *folder;

static long show(const char *name, long result) {
    printf("%s %ld, ", name, result < 0 ? -errno : result);
    return result;
}

static const char *at(const char *name) {
    static __thread char path[4096];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return name[0] == '/' ? name : path;
}

static void show_status(long result, struct stat *it) {
    if (result < 0) return;
    // On the machine, the time of the last access is real.
    if (it->st_ino >> 40) printf("%ld.%ld ", it->st_atime, it->st_atim.tv_nsec);
    printf("%lu %lu %lu %o %u %u ", it->st_dev, it->st_ino, (long)it->st_nlink, it->st_mode, it->st_uid, it->st_gid);
    printf("%ld %ld %ld.%ld %ld, ", it->st_size, (long)it->st_blksize, it->st_mtime, it->st_mtim.tv_nsec, it->st_ctim.tv_nsec);
}

static void use(const char *name) {
    struct stat status;
    char text[64] = {0};
    const char *path = at(name);
    printf("\n%s: ", name);
    show_status(CALL(newfstatat, AT_FDCWD, path, &status, 0), &status);
    show_status(CALL(newfstatat, AT_FDCWD, path, &status, AT_SYMLINK_NOFOLLOW), &status);
    CALL(newfstatat, AT_FDCWD, path, 8, 0);
    CALL(newfstatat, AT_FDCWD, path, &status, 1);
    show("access", access(path, X_OK));
    show("readlink", readlink(path, text, sizeof text - 1));
    long file = CALL(openat, AT_FDCWD, path, O_RDONLY);
    show_status(CALL(fstat, file, &status), &status);
    show_status(CALL(newfstatat, file, "", &status, AT_EMPTY_PATH), &status);
    CALL(newfstatat, file, "", &status, 0);
    CALL(newfstatat, file, 8, &status, AT_EMPTY_PATH);
    CALL(fstat, file, 0);
    CALL(read, file, 8, 1);
    CALL(read, file, text, 7);
    CALL(pread64, file, text + 7, 7, 7);
    printf("%s, ", text);
    if (strstr(name, "locked")) flock(file, LOCK_SH);
    CALL(read, file, text, 1);
    show_status(CALL(fstat, file, &status), &status);
    show_status(CALL(newfstatat, AT_FDCWD, path, &status, 0), &status);
    CALL(close, file);
    CALL(close, file);
}

static void *use_all(void *unused) {
    const char *names[] = {"plain", "locked", "link", "dangling", "inward", "nothing", "plain/", "nothing/../plain",
                           "hidden", "twice", "/node/twice", "twice", "/node/plain", "/node/locked", "/node/moved",
                           "/node/changed", "/node/new", "/node", "/node/plain/"};
    for (int round = 0; round < 4; round++) {
        for (int index = 0; index < sizeof names / sizeof *names; index++) use(names[index]);
        // What has just been looked at changes. The machine's link now leads somewhere.
        use("/node/new");
        close(open("/node/new", O_CREAT | O_WRONLY, 0644));
        use("/node/new");
        int reader = open("/node/changed", O_RDONLY), writer = open("/node/changed", O_WRONLY | O_APPEND);
        use("/node/changed");
        write(writer, "more", 4);
        use("/node/changed");
        CALL(pread64, reader, (char[64]){0}, 64, 0);
        use("/node/plain");
        chmod("/node/plain", 0640 + round);
        use("/node/plain");
        rename(round % 2 ? "/node/moved" : "/node/plain", round % 2 ? "/node/plain" : "/node/moved");
        use("/node/plain");
        close(reader);
        close(writer);
    }
    return unused;
}

int main(int count, char **words) {
    folder = words[1];
    // The threads' order shows whether the same calls have been observable.
    pthread_t other;
    pthread_create(&other, NULL, use_all, NULL);
    use_all(NULL);
    pthread_join(other, NULL);

    // A device takes the number of a regular file that the stepper has seen and the guest has closed.
    unsigned long random;
    int file = open(at("plain"), O_RDONLY);
    syscall(SYS_readv, file, 0, 0);
    CALL(close, file);
    assert(open("/dev/urandom", O_RDONLY) == file && read(file, &random, sizeof random) > 0);
    printf("\n%lu ", random);

    // A thread that makes very many calls is polling, so time passes.
    struct stat status;
    struct timespec now;
    for (int round = 0; round < 20100; round++) syscall(SYS_newfstatat, AT_FDCWD, at("nothing"), &status, 0);
    clock_gettime(CLOCK_MONOTONIC, &now);
    printf("%ld\n", now.tv_nsec);
    usleep(1);

    // So it does if the thread makes progress in between, and a little if it closes unused descriptors.
    for (int round = 0; round < 21000; round++) {
        syscall(SYS_newfstatat, AT_FDCWD, at("nothing"), &status, 0);
        assert(syscall(SYS_close, 500 + round) < 0 && errno == EBADF);
        if (round % 5000 == 0) usleep(1);
    }
    clock_gettime(CLOCK_MONOTONIC, &now);
    printf("%ld\n", now.tv_nsec);
    usleep(1);

    // The stubs of the patched sites do not show.
    char line[4096];
    int mappings = 0;
    FILE *maps = fopen("/proc/self/maps", "r");
    while (fgets(line, sizeof line, maps)) mappings++;
    fclose(maps);
    printf("%d mappings\n", mappings);

    struct rlimit limit = {file + 1, file + 1};
    use("nothing");
    setrlimit(RLIMIT_NOFILE, &limit);
    assert(syscall(SYS_openat, AT_FDCWD, at("nothing"), O_RDONLY) < 0 && errno == EMFILE);
}
