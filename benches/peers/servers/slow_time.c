/* Preloaded into a server: slows its clocks down, and gives each of its syncs a fixed duration.

   $SLOW_TIME_FILE has a `struct setting`. Until its `since_ns` is set, nothing is slowed, so the
   server starts at its usual speed. libfaketime cannot do this, because it leaves out the timeouts
   of futexes, on which Rust's channels and locks wait. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000LL

struct setting {
    int64_t factor;
    /* In the server's own time. */
    int64_t sync_ns;
    /* On the real monotonic clock. */
    int64_t since_ns;
};

static const volatile struct setting *setting;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

/* Allocators call these functions before any constructor has run. */
static void load(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
}

__attribute__((constructor)) static void start(void) {
    int file = open(getenv("SLOW_TIME_FILE"), O_RDONLY | O_CLOEXEC);
    setting = mmap(NULL, sizeof *setting, PROT_READ, MAP_SHARED, file, 0);
    if (setting == MAP_FAILED) abort();
    close(file);
    load();
}

static int64_t factor(void) { return setting && setting->since_ns ? setting->factor : 1; }

static int64_t to_ns(const struct timespec *time) { return time->tv_sec * SECOND_NS + time->tv_nsec; }

static struct timespec from_ns(int64_t ns) { return (struct timespec){ns / SECOND_NS, ns % SECOND_NS}; }

/* The real time of a wait. Some waits are for years, so it saturates. */
static struct timespec stretched(const struct timespec *wait) {
    return wait->tv_sec > 86400 ? *wait : from_ns(to_ns(wait) * factor());
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real_clock_gettime) load();
    int result = real_clock_gettime(clock, time);
    int is_cpu_time = clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
    if (result != 0 || is_cpu_time || factor() == 1) return result;

    struct timespec monotonic = *time;
    if (clock != CLOCK_MONOTONIC) real_clock_gettime(CLOCK_MONOTONIC, &monotonic);
    int64_t passed_ns = to_ns(&monotonic) - setting->since_ns;
    if (passed_ns > 0) *time = from_ns(to_ns(time) - passed_ns + passed_ns / factor());
    return 0;
}

static int get_cpu(unsigned *cpu, unsigned *node, void *unused) { return real_syscall(SYS_getcpu, cpu, node, unused); }

/* The functions that rustix needs, by their names on x86-64 and on arm64. Symbol 0 is reserved. */
#define SYMBOLS_COUNT 4
static const char names[SYMBOLS_COUNT][24] = {"", "__vdso_clock_gettime", "__kernel_clock_gettime", "__vdso_getcpu"};
static void *const functions[SYMBOLS_COUNT] = {NULL, clock_gettime, clock_gettime, get_cpu};

struct vdso {
    ElfW(Ehdr) header;
    ElfW(Phdr) segments[2];
    ElfW(Dyn) dynamic[4];
    ElfW(Sym) symbols[SYMBOLS_COUNT];
    ElfW(Word) hash_table[3 + SYMBOLS_COUNT];
    char names[sizeof names];
};

/* kv reads the clock of its event loop through rustix, which looks the function up in the vDSO
   instead of calling the C library. So this gives it a vDSO with the function above. */
unsigned long getauxval(unsigned long type) {
    if (type != AT_SYSINFO_EHDR) return ((unsigned long (*)(unsigned long))dlsym(RTLD_NEXT, "getauxval"))(type);

    /* The functions must lie behind the image, and the heap is below all libraries. */
    struct vdso *vdso = sbrk(sizeof *vdso);
    *vdso = (struct vdso){
        .header = {.e_phoff = offsetof(struct vdso, segments), .e_phnum = 2},
        .segments = {
            {.p_type = PT_LOAD, .p_flags = PF_R | PF_X, .p_memsz = UINTPTR_MAX - (uintptr_t)vdso},
            {.p_type = PT_DYNAMIC, .p_offset = offsetof(struct vdso, dynamic), .p_memsz = sizeof vdso->dynamic},
        },
        .dynamic = {
            {DT_STRTAB, {offsetof(struct vdso, names)}},
            {DT_SYMTAB, {offsetof(struct vdso, symbols)}},
            {DT_HASH, {offsetof(struct vdso, hash_table)}},
        },
        /* One bucket, whose chain has all symbols. */
        .hash_table = {1, SYMBOLS_COUNT, 1, 0, 2, 3, 0},
    };
    memcpy(vdso->names, names, sizeof names);
    for (int at = 1; at < SYMBOLS_COUNT; at++) {
        vdso->symbols[at] = (ElfW(Sym)){
            .st_name = at * sizeof names[0],
            .st_info = ELF64_ST_INFO(STB_GLOBAL, STT_FUNC),
            .st_shndx = 1,
            .st_value = (uintptr_t)functions[at] - (uintptr_t)vdso,
        };
    }
    return (uintptr_t)vdso;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    *time = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int count_max, int timeout_ms) {
    int64_t real_ms = timeout_ms > 0 ? timeout_ms * factor() : timeout_ms;
    return epoll_pwait(epoll, events, count_max, real_ms < INT_MAX ? real_ms : INT_MAX, NULL);
}

int nanosleep(const struct timespec *wait, struct timespec *left) {
    if (!real_syscall) load();
    struct timespec real = stretched(wait);
    int result = real_syscall(SYS_nanosleep, &real, &real);
    if (result != 0 && left) *left = from_ns(to_ns(&real) / factor());
    return result;
}

/* The real time until a deadline on a slowed clock. */
static struct timespec until(clockid_t clock, const struct timespec *deadline) {
    struct timespec now;
    clock_gettime(clock, &now);
    if (deadline->tv_sec - now.tv_sec > 86400) return (struct timespec){86400, 0};
    struct timespec wait = from_ns(to_ns(deadline) > to_ns(&now) ? to_ns(deadline) - to_ns(&now) : 0);
    return stretched(&wait);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    if (!real_syscall) load();
    struct timespec real = flags & TIMER_ABSTIME ? until(clock, time) : stretched(time);
    (void)left;
    while (real_syscall(SYS_nanosleep, &real, &real) != 0) {}
    return 0;
}

long syscall(long number, ...) {
    long argument[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) argument[at] = va_arg(list, long);
    va_end(list);
    if (!real_syscall) load();

    struct timespec real;
    int operation = argument[1] & FUTEX_CMD_MASK;
    if (number == SYS_futex && operation == FUTEX_WAIT && argument[3]) {
        real = stretched((struct timespec *)argument[3]);
        argument[3] = (long)&real;
    } else if (number == SYS_futex && operation == FUTEX_WAIT_BITSET && argument[3]) {
        clockid_t clock = argument[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
        struct timespec wait = until(clock, (struct timespec *)argument[3]);
        real_clock_gettime(clock, &real);
        real = from_ns(to_ns(&real) + to_ns(&wait));
        argument[3] = (long)&real;
    }
    return real_syscall(number, argument[0], argument[1], argument[2], argument[3], argument[4], argument[5]);
}

int fdatasync(int file) {
    struct timespec wait = from_ns(factor() == 1 ? 0 : setting->sync_ns);
    clock_nanosleep(CLOCK_MONOTONIC, 0, &wait, NULL);
    return real_syscall(SYS_fdatasync, file);
}
