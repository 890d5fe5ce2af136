/* An LD_PRELOAD library that makes Linux AIO operations fail, as they do on a dying disk.
 *
 * While the file named by FAIL_AIO_WHILE_EXISTS exists, every completion reports EIO. Each one
 * appends a byte to that file, so that a test can tell that its fault took effect.
 * libc has no wrappers for AIO, so callers go through syscall(), which this library replaces.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

typedef long (*syscall_function)(long, ...);

static void fail_completions(struct io_event *events, long count) {
    const char *path = getenv("FAIL_AIO_WHILE_EXISTS");
    int marker = path ? open(path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    if (marker < 0)
        return;
    while (count-- > 0 && write(marker, "x", 1) == 1)
        events[count].res = -EIO;
    close(marker);
}

long syscall(long number, ...) {
    static syscall_function next;
    long argument[6];
    va_list arguments;

    va_start(arguments, number);
    for (int i = 0; i < 6; i++)
        argument[i] = va_arg(arguments, long);
    va_end(arguments);
    if (!next)
        next = (syscall_function)dlsym(RTLD_NEXT, "syscall");

    long result = next(number, argument[0], argument[1], argument[2], argument[3], argument[4],
                       argument[5]);
    if (result > 0 && (number == SYS_io_getevents || number == SYS_io_pgetevents))
        fail_completions((struct io_event *)argument[3], result);
    return result;
}
