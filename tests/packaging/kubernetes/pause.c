/* The container that holds a pod's network: it waits, and buries orphans. */
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

static void end(int) {
    _exit(0);
}

static void bury(int) {
    while (waitpid(-1, nullptr, WNOHANG) > 0) {
    }
}

int main() {
    signal(SIGINT, end);
    signal(SIGTERM, end);
    signal(SIGCHLD, bury);
    for (;;)
        pause();
}
