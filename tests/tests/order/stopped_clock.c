// Makes a process's clocks skip the nanoseconds in SKIPPED_TIME_FILE, as those of a paused virtual
// machine do. CLOCK_MONOTONIC stays, because the kernel compares timeouts with it.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000LL

static int (*read_clock)(clockid_t, struct timespec *);
static const volatile int64_t *skipped_ns;

__attribute__((constructor)) static void initialize(void) {
    int file = open(getenv("SKIPPED_TIME_FILE"), O_RDONLY);
    skipped_ns = mmap(NULL, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    close(file);
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // An allocator may read the time before the constructor has run.
    if (!read_clock) {
        initialize();
    }
    if (clock != CLOCK_BOOTTIME && clock != CLOCK_REALTIME) {
        return read_clock(clock, time);
    }
    // A pause between the two readings would pair a time with the wrong offset.
    int64_t skipped;
    do {
        skipped = *skipped_ns;
        if (read_clock(clock, time) != 0) {
            return -1;
        }
    } while (skipped != *skipped_ns);
    int64_t ns = time->tv_sec * NS_PER_S + time->tv_nsec - skipped;
    time->tv_sec = ns / NS_PER_S;
    time->tv_nsec = ns % NS_PER_S;
    return 0;
}
