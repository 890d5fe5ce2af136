/* Adds up the CPU time during which each process holds CPython's interpreter lock.
 *
 * CPython signals one condition variable whenever a thread takes the lock, and another whenever it
 * releases the lock. This preloaded library reads the thread's CPU clock at both signals.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdint.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static pthread_cond_t *taken, *released;
static uint64_t *totals_by_pid, *total; /* nanoseconds; only the lock's holder writes them */
static __thread pthread_cond_t *last_signalled;
static __thread uint64_t taken_at;

static uint64_t read_thread_clock(void) {
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1000000000ull + now.tv_nsec;
}

int pthread_cond_signal(pthread_cond_t *condition) {
    static int (*original)(pthread_cond_t *);
    /* On x86-64, dlsym alone may return an obsolete version. */
    if (!original) original = dlvsym(RTLD_NEXT, "pthread_cond_signal", "GLIBC_2.3.2");
    if (!original) original = dlsym(RTLD_NEXT, "pthread_cond_signal");
    last_signalled = condition;
    if (condition == taken) taken_at = read_thread_clock();
    if (condition == released) *total += read_thread_clock() - taken_at;
    return original(condition);
}

static void start_process(void) {
    total = &totals_by_pid[getpid()];
    taken_at = read_thread_clock();
}

/* Call this with the lock held, while there is one thread. Returns 0 on success. */
int start_lock_clock(int fd, void *(*release_lock)(void), void (*take_lock)(void *)) {
    void *state = release_lock();
    pthread_cond_t *on_release = last_signalled;
    take_lock(state);
    totals_by_pid = mmap(NULL, lseek(fd, 0, SEEK_END), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (totals_by_pid == MAP_FAILED || !on_release || on_release == last_signalled) return -1;
    start_process();
    released = on_release;
    taken = last_signalled;
    return pthread_atfork(NULL, NULL, start_process);
}
