/* A slow resolver: each name in .test is 127.0.0.1 after 1.2 s, and "unknown.test" is no address. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

typedef int Lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    Lookup *next = (Lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
    const char *domain = name ? strrchr(name, '.') : NULL;
    if (!domain || strcmp(domain, ".test") != 0) return next(name, service, hints, found);
    if (strcmp(name, "unknown.test") == 0) return EAI_NONAME;
    usleep(1200 * 1000);
    return next("127.0.0.1", service, hints, found);
}
