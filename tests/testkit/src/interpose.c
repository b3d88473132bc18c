// Preloaded into a server. Delays fsync, and kills or blocks the process at the Nth file system
// call. A test controls it through a shared file; see interpose.rs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

enum call { NONE, WRITE, FSYNC, RENAME, UNLINK };

static struct {
    atomic_int sync_millis;
    atomic_int reached;   // Set by the server at the point.
    atomic_int remaining; // Calls until the point.
    atomic_int completed; // Whether the point is after the call.
    atomic_int kills;     // Whether to die at the point, or to block until `call` is NONE.
    atomic_int call;
} *control;

__attribute__((constructor)) static void map_control(void) {
    const char *path = getenv("INTERPOSE_CONTROL");
    int fd = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (control == MAP_FAILED) abort();
    close(fd);
}

// Writes to sockets and to the server's own log output are not counted.
static int is_data_file(int fd) {
    struct stat status;
    return fd > STDERR_FILENO && fstat(fd, &status) == 0 && S_ISREG(status.st_mode);
}

static int is_point(enum call call, int fd) {
    if (!control || control->call != (int)call) return 0;
    if (call == WRITE && !is_data_file(fd)) return 0;
    return atomic_fetch_sub(&control->remaining, 1) == 1;
}

static void reach_point(void) {
    int saved = errno;
    control->reached = 1;
    if (control->kills) kill(getpid(), SIGKILL);
    while (control->call != NONE) usleep(2000);
    errno = saved;
}

// Rereads the delay, so that a pending fsync returns as soon as the disk is healed.
static void delay_sync(void) {
    for (int waited = 0; control && waited < control->sync_millis;) {
        int step = control->sync_millis > 20 ? 20 : 2;
        usleep(step * 1000);
        waited += step;
    }
}

#define INTERPOSE(call, fd, type, name, parameters, arguments) \
    type name parameters {                                     \
        static type(*_Atomic real) parameters;                 \
        if (!real) real = dlsym(RTLD_NEXT, #name);             \
        int hit = is_point(call, fd);                          \
        if (hit && !control->completed) reach_point();         \
        if (call == FSYNC) delay_sync();                       \
        type result = real arguments;                          \
        if (hit && control->completed) reach_point();          \
        return result;                                         \
    }

INTERPOSE(WRITE, fd, ssize_t, write, (int fd, const void *data, size_t n), (fd, data, n))
INTERPOSE(WRITE, fd, ssize_t, writev, (int fd, const struct iovec *parts, int n), (fd, parts, n))
INTERPOSE(WRITE, fd, ssize_t, pwrite64, (int fd, const void *data, size_t n, off64_t at),
          (fd, data, n, at))
INTERPOSE(FSYNC, fd, int, fsync, (int fd), (fd))
INTERPOSE(FSYNC, fd, int, fdatasync, (int fd), (fd))
INTERPOSE(RENAME, -1, int, rename, (const char *from, const char *to), (from, to))
INTERPOSE(UNLINK, -1, int, unlink, (const char *path), (path))
INTERPOSE(UNLINK, -1, int, unlinkat, (int dir, const char *path, int flags), (dir, path, flags))
