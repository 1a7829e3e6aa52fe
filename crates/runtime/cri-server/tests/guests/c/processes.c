// Tests the host functions that let core modules spawn processes and inspect file modes and users
// (`src/preview1/processes.rs` and `permissions.rs`). With an argument, it runs as the child process.
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define FROM(module, name) __attribute__((import_module(module), import_name(name)))

FROM("coracle_process", "pipe") int process_pipe(int *reader, int *writer);
FROM("coracle_process", "spawn")
int process_spawn(const char *arguments, int arguments_length, const char *environment, int environment_length,
                  const char *directory, int directory_length, int input, int output, int errors, int *process);
FROM("coracle_process", "wait") int process_wait(int process, uint32_t *code);
FROM("coracle_process", "kill") int process_kill(int process, int signal);
FROM("coracle_permissions", "identity") int identity(uint32_t *numbers, int count, uint32_t *used);
FROM("coracle_permissions", "path_permissions_get")
int path_permissions_get(const char *path, int length, int lookup, uint32_t *permissions);
FROM("coracle_permissions", "path_mode_set") int path_mode_set(const char *path, int length, int mode);

static void check(int good, const char *what) {
    if (!good) {
        fprintf(stderr, "failed: %s: %s\n", what, strerror(errno));
        exit(1);
    }
}

static int start(const char *arguments, int length, int input, int output) {
    static const char environment[] = "COLOUR=green";
    int process = -1;
    int error = process_spawn(arguments, length, environment, sizeof environment, "/tmp", 4, input, output, 2, &process);
    check(error == 0, "spawn");
    return process;
}

int main(int argc, char **argv) {
    if (argc > 1 && strcmp(argv[1], "rest") == 0)
        for (;;) sleep(1000);
    if (argc > 1) {
        char line[64];
        check(fgets(line, sizeof line, stdin) != NULL, "fgets");
        printf("%s %s %s", argv[1], getenv("COLOUR"), line);
        return 7;
    }
    int first[2], second[2];
    check(process_pipe(&first[0], &first[1]) == 0 && process_pipe(&second[0], &second[1]) == 0, "pipe");
    static const char echo[] = "me\0child";
    int child = start(echo, sizeof echo, first[0], second[1]);
    // Close unused pipe ends so that readers see EOF.
    close(first[0]);
    close(second[1]);
    check(write(first[1], "hello\n", 6) == 6, "write");
    close(first[1]);
    char said[64];
    size_t length = 0;
    for (ssize_t count; (count = read(second[0], said + length, sizeof said - length - 1)) > 0;) length += count;
    said[length] = 0;
    uint32_t code = 0;
    check(process_wait(child, &code) == 0 && code == 7, "wait");
    printf("child said %s", said);

    static const char rest[] = "me\0rest";
    child = start(rest, sizeof rest, 0, 1);
    check(process_kill(child, 9) == 0 && process_wait(child, &code) == 0 && code == 137, "kill");
    puts("processes ok");

    uint32_t who[4], used = 0, found[3];
    check(identity(who, 4, &used) == 0 && used == 3, "identity");
    int file = open("/tmp/own", O_CREAT | O_WRONLY, 0600);
    check(file >= 0, "open");
    check(path_mode_set("/tmp/own", 8, 0640) == 0, "set a mode");
    check(path_permissions_get("/tmp/own", 8, 1, found) == 0, "get permissions");
    printf("user %u group %u other %u mode %o owner %u\n", who[0], who[1], who[2], found[0], found[1]);
    check(path_mode_set("/tmp", 4, 0777) == 63, "the mode of what is root's");
    return 0;
}
