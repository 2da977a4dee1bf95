/* Shifts the wall clock of a running process. The monotonic clock is not affected.
 *
 * Load it with LD_PRELOAD. HEROCTL_CLOCK_SKEW names an eight-byte file with the nanoseconds to add
 * (native byte order); the file is mapped, so a change applies from the next clock read.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_sem_timedwait)(sem_t *, const struct timespec *);
static const volatile int64_t *skew;

__attribute__((constructor)) static void begin(void)
{
	const char *path = getenv("HEROCTL_CLOCK_SKEW");
	int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;

	real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	real_sem_timedwait = dlsym(RTLD_NEXT, "sem_timedwait");
	if (file < 0)
		return;
	void *mapped = mmap(NULL, sizeof *skew, PROT_READ, MAP_SHARED, file, 0);
	if (mapped != MAP_FAILED)
		skew = mapped;
	close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
	if (!real_clock_gettime)
		begin();
	int result = real_clock_gettime(clock, time);

	if (result == 0 && clock == CLOCK_REALTIME && skew) {
		int64_t now = time->tv_sec * SECOND + time->tv_nsec + *skew;
		time->tv_sec = now / SECOND;
		time->tv_nsec = now % SECOND;
	}
	return result;
}

time_t time(time_t *where)
{
	struct timespec now;

	clock_gettime(CLOCK_REALTIME, &now);
	if (where)
		*where = now.tv_sec;
	return now.tv_sec;
}

int gettimeofday(struct timeval *restrict where, void *restrict zone)
{
	struct timespec now;

	(void)zone;
	clock_gettime(CLOCK_REALTIME, &now);
	where->tv_sec = now.tv_sec;
	where->tv_usec = now.tv_nsec / 1000;
	return 0;
}

/* A Python built without sem_clockwait, such as conda-forge's, derives lock deadlines from the wall
 * clock. The kernel compares them with the real time, so the skew is taken out again.
 */
int sem_timedwait(sem_t *restrict semaphore, const struct timespec *restrict deadline)
{
	if (!real_sem_timedwait)
		begin();
	int64_t end = deadline->tv_sec * SECOND + deadline->tv_nsec - (skew ? *skew : 0);

	return real_sem_timedwait(semaphore, &(struct timespec){end / SECOND, end % SECOND});
}
