// Makes each fdatasync take 100 ms longer.

#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

#define DELAY_US 100000

int fdatasync(int file) {
    usleep(DELAY_US);
    return syscall(SYS_fdatasync, file);
}
