/* Replace fsync and fdatasync with a delay. See slow_disk.py. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static double read_clock_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

/* The delay is the target of a symbolic link, which can be read and replaced atomically. */
static double read_delay_s(void) {
    char text[32] = {0};
    const char *link = getenv("SLOW_DISK_DELAY");
    return link && readlink(link, text, sizeof text - 1) > 0 ? atof(text) : 0;
}

static int delay_sync(long call, int fd) {
    double started_s = read_clock_s();
    while (read_clock_s() < started_s + read_delay_s())
        usleep(5000);
    return getenv("SLOW_DISK_SYNCS") ? syscall(call, fd) : 0;
}

int fsync(int fd) { return delay_sync(SYS_fsync, fd); }

int fdatasync(int fd) { return delay_sync(SYS_fdatasync, fd); }
