// Simulates faults of a machine. Tests preload this library into a node (LD_PRELOAD). SNAKEPIT_FAULTS is the path of a
// file with the fields of `struct faults`, which the test changes while the node runs. SNAKEPIT_SYNCED is the path of a
// file to which the library appends the inode and the size of each synced file. This data survives a power cut.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

struct faults {
    _Atomic int64_t clock_ms;       // added to the wall clock
    _Atomic uint64_t sync_ms;       // added to the duration of each sync
    _Atomic uint64_t sync_fails;    // not 0: each sync fails
    _Atomic uint64_t write_fails;   // not 0: each write fails, as on a full disk
    _Atomic uint64_t free_bytes;    // not 0: the free space that the disk reports
    _Atomic uint64_t peer_ports;    // added to the port of each connection to another node
    _Atomic uint64_t sync_hangs;    // not 0: each sync waits until it is 0
    _Atomic uint64_t write_hangs;   // the same for each write to a file, except the standard streams
};
static struct faults none, *faults = &none;
static int synced = -1;

#define REAL(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))

__attribute__((constructor)) static void load(void) {
    const char *path = getenv("SNAKEPIT_FAULTS");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *page = mmap(NULL, sizeof none, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (page != MAP_FAILED) faults = page;
    close(file);
    synced = open(getenv("SNAKEPIT_SYNCED"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static typeof(&clock_gettime) real;
    if (!real) real = REAL(clock_gettime);
    int result = real(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += faults->clock_ms / 1000;
    return result;
}

static int synchronise(int file, int (*real)(int)) {
    struct stat status;
    if (faults->sync_ms) usleep(faults->sync_ms * 1000);
    while (faults->sync_hangs) usleep(10000);
    if (faults->sync_fails) return errno = EIO, -1;
    int stat_result = fstat(file, &status);
    int result = real(file);
    if (result == 0 && stat_result == 0 && S_ISREG(status.st_mode)) {
        uint64_t record[2] = {status.st_ino, status.st_size};
        static typeof(&write) real_write;
        if (!real_write) real_write = REAL(write);
        if (real_write(synced, record, sizeof record) < 0) abort();
    }
    return result;
}
int fsync(int file) { return synchronise(file, REAL(fsync)); }
int fdatasync(int file) { return synchronise(file, REAL(fdatasync)); }

// Waits while writes hang.
static int is_full(int file) {
    struct stat status;
    if (!faults->write_fails && !faults->write_hangs) return 0;
    if (fstat(file, &status) != 0 || !S_ISREG(status.st_mode)) return 0;
    while (faults->write_hangs && file > STDERR_FILENO) usleep(10000);
    return faults->write_fails;
}
ssize_t write(int file, const void *bytes, size_t length) {
    static typeof(&write) real;
    if (!real) real = REAL(write);
    return is_full(file) ? (errno = ENOSPC, -1) : real(file, bytes, length);
}
ssize_t pwrite(int file, const void *bytes, size_t length, off_t offset) {
    return is_full(file) ? (errno = ENOSPC, -1) : REAL(pwrite)(file, bytes, length, offset);
}
ssize_t pwrite64(int file, const void *bytes, size_t length, off_t offset) {
    return is_full(file) ? (errno = ENOSPC, -1) : REAL(pwrite64)(file, bytes, length, offset);
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    struct sockaddr_in target;
    if (faults->peer_ports && address->sa_family == AF_INET && length >= sizeof target) {
        memcpy(&target, address, sizeof target);
        in_port_t port = ntohs(target.sin_port);
        if (port > 1600 && port < 1700) target.sin_port = htons(port + faults->peer_ports);
        address = (struct sockaddr *)&target;
    }
    return REAL(connect)(socket, address, length);
}

static int disk(int result, struct statvfs *disk) {
    if (faults->free_bytes) disk->f_bavail = faults->free_bytes / disk->f_frsize;
    return result;
}
int statvfs(const char *path, struct statvfs *status) { return disk(REAL(statvfs)(path, status), status); }
int statvfs64(const char *path, struct statvfs64 *status) {
    return disk(REAL(statvfs64)(path, status), (struct statvfs *)status);
}
