// C counterpart of ../go/main.go. Uses the wasi-libc allocator.
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define IN(name) "/tmp/guest/" name

extern char **environ;

static void check(int good, const char *what) {
    if (!good) {
        fprintf(stderr, "failed: %s: %s\n", what, strerror(errno));
        exit(1);
    }
}

static void heap(void) {
    enum { PARTS = 64, BYTES = 256 << 10 };
    static unsigned char *held[PARTS];
    struct stat about;
    for (int i = 0; i < PARTS; i++) {
        check((held[i] = malloc(BYTES)) != NULL, "malloc");
        memset(held[i], i, BYTES);
        check(time(NULL) > 0 && stat("/", &about) == 0, "stat");
    }
    for (int i = 0; i < PARTS; i++)
        for (int at = 0; at < BYTES; at++) check(held[i][at] == i, "the heap has changed");
    puts("heap ok");
}

static void links(void) {
    struct stat about;
    struct timespec times[2] = {{.tv_sec = 1000000000}, {.tv_sec = 1000000000}};
    check(symlink("nowhere", "/tmp/link") == 0 && lstat("/tmp/link", &about) == 0, "symlink");
    check(S_ISLNK(about.st_mode) && about.st_size == 7 && about.st_mtime > 1000000000, "lstat");
    check(utimensat(AT_FDCWD, "/tmp/link", times, AT_SYMLINK_NOFOLLOW) == 0, "utimensat of a link");
    check(lstat("/tmp/link", &about) == 0 && about.st_mtime == 1000000000, "the link's time");
    check(linkat(AT_FDCWD, "/tmp/link", AT_FDCWD, "/tmp/second", 0) == 0, "link to a link");
    check(unlink("/tmp/second") == 0 && unlink("/tmp/link") == 0, "unlink");
    puts("links ok");
}

static void files(void) {
    check(mkdir("/tmp/guest", 0755) == 0, "mkdir");
    FILE *file = fopen(IN("text"), "w+");
    check(file != NULL && fputs("one\ntwo\n", file) >= 0 && fseek(file, 4, SEEK_SET) == 0, "fopen");
    char line[16];
    check(fgets(line, sizeof line, file) != NULL && strcmp(line, "two\n") == 0, "fgets");
    fclose(file);
    check(mkdir(IN("inner"), 0755) == 0 && unlink(IN("inner/")) != 0 && errno == EISDIR, "unlink of a directory");

    DIR *directory = opendir(IN(""));
    int count = 0;
    check(directory != NULL, "opendir");
    while (readdir(directory) != NULL) count++;
    closedir(directory);
    check(count == 4, "readdir");
    check(rename(IN("text"), IN("inner/text")) == 0 && unlink(IN("inner/text")) == 0 && rmdir(IN("inner")) == 0, "rename");
    check(open(IN("text"), O_RDONLY) < 0 && errno == ENOENT, "open");
    puts("files ok");
}

static void devices(void) {
    char bytes[16] = {0};
    FILE *null = fopen("/dev/null", "r+"), *zero = fopen("/dev/zero", "r"), *random = fopen("/dev/urandom", "r");
    check(null != NULL && fputs("gone", null) >= 0 && fflush(null) == 0 && fgetc(null) == EOF, "/dev/null");
    check(random != NULL && fread(bytes, 1, sizeof bytes, random) == sizeof bytes, "/dev/urandom");
    check(zero != NULL && fread(bytes, 1, sizeof bytes, zero) == sizeof bytes && bytes[0] == 0, "/dev/zero");
    fclose(null), fclose(zero), fclose(random);
    FILE *output = fopen("/dev/stdout", "w");
    check(output != NULL && fputs("devices ok\n", output) >= 0 && fclose(output) == 0, "/dev/stdout");
}

int main(int count, char **arguments) {
    size_t size = 0;
    for (char **one = environ; *one != NULL; one++) size += strlen(*one) + 1;
    printf("arguments %d environment %zu\n", count, size);
    heap();
    links();
    files();
    fflush(stdout);
    devices();
    struct timespec before, after, pause = {.tv_nsec = 10000000};
    clock_gettime(CLOCK_MONOTONIC, &before);
    check(nanosleep(&pause, NULL) == 0, "nanosleep");
    clock_gettime(CLOCK_MONOTONIC, &after);
    long long elapsed = (after.tv_sec - before.tv_sec) * 1000000000LL + after.tv_nsec - before.tv_nsec;
    check(elapsed >= 10000000 && time(NULL) > 1767225600, "time");
    puts("time ok");
    return count > 1 ? atoi(arguments[1]) : 0;
}
