/* An LD_PRELOAD library that records file operations, and makes them fail, hang or take longer.
 *
 * The file named by DISK_FAULT_RULES has one rule per line: "OPERATION EFFECT PATTERN". The first
 * rule whose operation and path pattern match applies. An effect is an errno, or one of the values
 * below. Each operation that matches a rule is appended to the file named by DISK_FAULT_TRACE.
 * faulty_disk.py writes the rules and reads the trace.
 *
 * libc has no wrappers for Linux AIO, so callers go through syscall(), which is replaced too.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { OBSERVE = 0, HANG = -1, DELAY = -2, NO_RULE = -3 };
enum { DELAY_MICROSECONDS = 100000, POLL_MICROSECONDS = 50000 };

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int open_named_by(const char *variable, int flags) {
    const char *path = getenv(variable);
    return path ? open(path, flags | O_CLOEXEC) : -1;
}

static void trace(const char *event, const char *path, long first, long second) {
    char line[PATH_MAX + 100];
    int saved = errno, file = open_named_by("DISK_FAULT_TRACE", O_WRONLY | O_APPEND);
    int length = snprintf(line, sizeof line, "%s %ld %ld %s\n", event, first, second, path);
    if (file < 0 || write(file, line, length) != length)
        abort();
    close(file);
    errno = saved;
}

static int effect_on_path(const char *operation, const char *path) {
    char rules[4096], name[16], *rest;
    int effect, pattern_at, file = open_named_by("DISK_FAULT_RULES", O_RDONLY);
    if (file < 0)
        return NO_RULE;
    ssize_t length = read(file, rules, sizeof rules - 1);
    close(file);
    rules[length < 0 ? 0 : length] = 0;
    for (char *rule = strtok_r(rules, "\n", &rest); rule; rule = strtok_r(NULL, "\n", &rest))
        if (sscanf(rule, "%15s %d %n", name, &effect, &pattern_at) == 2 &&
            strcmp(name, operation) == 0 && fnmatch(rule + pattern_at, path, 0) == 0)
            return effect;
    return NO_RULE;
}

/* Return the effect on an open file, and put its name into `path`. */
static int effect_on(const char *operation, int fd, char path[PATH_MAX]) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length < 0 ? 0 : length] = 0;
    return effect_on_path(operation, path);
}

/* Wait as long as the effect requires. Return whether the operation fails, and set errno if so. */
static int apply(int effect, const char *operation, const char *path) {
    if (effect == OBSERVE || effect == NO_RULE)
        return 0;
    trace("fault", path, effect, 0);
    if (effect == DELAY)
        usleep(DELAY_MICROSECONDS);
    while (effect == HANG && effect_on_path(operation, path) == HANG)
        usleep(POLL_MICROSECONDS);
    if (effect > 0)
        errno = effect;
    return effect > 0;
}

/* -- Reads and writes -- */

static int read_fails(int fd, int flags) {
    char path[PATH_MAX];
    int effect = effect_on("read", fd, path);
    if ((effect == HANG || effect == DELAY) && flags & RWF_NOWAIT) {
        errno = EAGAIN;
        return 1;
    }
    return apply(effect, "read", path);
}

ssize_t pread64(int fd, void *data, size_t size, off64_t offset) {
    return read_fails(fd, 0) ? -1 : NEXT(pread64)(fd, data, size, offset);
}

ssize_t preadv64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) {
    return read_fails(fd, flags) ? -1 : NEXT(preadv64v2)(fd, parts, count, offset, flags);
}

ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) {
    char path[PATH_MAX];
    int effect = effect_on("write", fd, path);
    if (apply(effect, "write", path))
        return -1;
    ssize_t written = NEXT(pwritev64v2)(fd, parts, count, offset, flags);
    if (effect != NO_RULE && written > 0)
        trace("write", path, offset, written);
    return written;
}

/* Python calls these if it was built against an old C library, as conda-forge's is. */

ssize_t preadv64(int fd, const struct iovec *parts, int count, off64_t offset) {
    return preadv64v2(fd, parts, count, offset, 0);
}

ssize_t preadv2(int fd, const struct iovec *parts, int count, off_t offset, int flags) {
    return preadv64v2(fd, parts, count, offset, flags);
}

ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t offset) {
    return pwritev64v2(fd, parts, count, offset, 0);
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    return pwritev64v2(fd, &(struct iovec){(void *)data, size}, 1, offset, 0);
}

/* -- Directory entries, which are only recorded -- */

int rename(const char *source, const char *target) {
    int result = NEXT(rename)(source, target);
    if (result == 0 && effect_on_path("write", target) != NO_RULE) {
        char both[PATH_MAX];
        snprintf(both, sizeof both, "%s\t%s", target, source);
        trace("rename", both, 0, 0);
    }
    return result;
}

int mkdir(const char *path, mode_t mode) {
    int result = NEXT(mkdir)(path, mode);
    if (result == 0 && effect_on_path("write", path) != NO_RULE)
        trace("mkdir", path, 0, 0);
    return result;
}

/* -- Flushes. The events "flush" and "flushed" of one flush have the same two numbers. -- */

static int flush(int (*next)(int), int fd) {
    char path[PATH_MAX];
    int effect = effect_on("flush", fd, path);
    if (effect == NO_RULE)
        return next(fd);
    trace("flush", path, getpid(), gettid());
    if (apply(effect, "flush", path) || next(fd) != 0)
        return -1;
    trace("flushed", path, getpid(), gettid());
    return 0;
}

int fsync(int fd) { return flush(NEXT(fsync), fd); }

int fdatasync(int fd) { return flush(NEXT(fdatasync), fd); }

struct held_flush {
    long context;
    struct iocb *request;
    int effect;
    char path[PATH_MAX];
};

static void *submit_later(void *argument) {
    struct held_flush *held = argument;
    apply(held->effect, "flush", held->path);
    /* If the file was closed in the meantime, the flush never completes. */
    NEXT(syscall)(SYS_io_submit, held->context, 1L, &held->request);
    free(held);
    return NULL;
}

static long submit_flushes(long context, long count, struct iocb **requests) {
    for (long i = 0; i < count; i++) {
        struct held_flush held = {.context = context, .request = requests[i]};
        held.effect = effect_on("flush", requests[i]->aio_fildes, held.path);
        if (held.effect != NO_RULE)
            trace("flush", held.path, getpid(), (long)requests[i]);
        if (held.effect == HANG || held.effect == DELAY) {
            pthread_t thread;
            void *copy = memcpy(malloc(sizeof held), &held, sizeof held);
            if (pthread_create(&thread, NULL, submit_later, copy) != 0)
                abort();
            pthread_detach(thread);
        } else if (NEXT(syscall)(SYS_io_submit, context, 1L, &requests[i]) != 1) {
            return i ? i : -1;
        }
    }
    return count;
}

static void complete_flushes(struct io_event *events, long count) {
    char path[PATH_MAX];
    for (long i = 0; i < count; i++) {
        int effect = effect_on("flush", ((struct iocb *)events[i].obj)->aio_fildes, path);
        if (effect > 0 && apply(effect, "flush", path))
            events[i].res = -effect;
        else if (effect != NO_RULE && events[i].res == 0)
            trace("flushed", path, getpid(), events[i].obj);
    }
}

long syscall(long number, ...) {
    long argument[6];
    va_list arguments;

    va_start(arguments, number);
    for (int i = 0; i < 6; i++)
        argument[i] = va_arg(arguments, long);
    va_end(arguments);

    if (number == SYS_io_submit)
        return submit_flushes(argument[0], argument[1], (struct iocb **)argument[2]);
    long result = NEXT(syscall)(number, argument[0], argument[1], argument[2], argument[3],
                                argument[4], argument[5]);
    if (result > 0 && (number == SYS_io_getevents || number == SYS_io_pgetevents))
        complete_flushes((struct io_event *)argument[3], result);
    return result;
}
