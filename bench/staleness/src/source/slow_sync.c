/* Preloaded into PostgreSQL. While the file `slow` exists beside the data directory, fdatasync
 * takes at least 1 ms, as on a network disk. */

#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int fdatasync(int fd) {
    struct timespec end;
    clock_gettime(CLOCK_MONOTONIC, &end);
    end.tv_nsec += 1000000;
    end.tv_sec += end.tv_nsec / 1000000000;
    end.tv_nsec %= 1000000000;
    int is_slow = access("../slow", F_OK) == 0;
    int result = (int)syscall(SYS_fdatasync, fd);
    while (is_slow && clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR) {
    }
    return result;
}
