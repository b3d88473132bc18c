// A preloaded library that slows down the monotonic clocks of a process: a second lasts a minute.

#define _GNU_SOURCE
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { FACTOR = 60, NANOS_PER_SECOND = 1000000000 };

static int64_t start;

static int64_t real_nanos(void) {
    struct timespec now;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * NANOS_PER_SECOND + now.tv_nsec;
}

__attribute__((constructor)) static void record_start(void) {
    start = real_nanos();
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME) {
        return syscall(SYS_clock_gettime, clock, now);
    }
    int64_t nanos = start + (real_nanos() - start) / FACTOR;
    now->tv_sec = nanos / NANOS_PER_SECOND;
    now->tv_nsec = nanos % NANOS_PER_SECOND;
    return 0;
}
