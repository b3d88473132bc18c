// Makes fsync of a file named zoo.cfg fail with the error number in the variable FSYNC_ERROR.

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int descriptor) {
    char link[32];
    char path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    const char *name = readlink(link, path, sizeof path - 1) > 0 ? strrchr(path, '/') : NULL;
    if (name && strcmp(name, "/zoo.cfg") == 0) {
        errno = atoi(getenv("FSYNC_ERROR"));
        return -1;
    }
    return syscall(SYS_fsync, descriptor);
}
