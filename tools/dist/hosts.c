/* Linked into the static binary: resolve host names with /etc/hosts and DNS only, whatever /etc/nsswitch.conf says.
 *
 * glibc 2.34 and later have these two sources built in. For any other source, such as systemd's `resolve` or `myhostname`, a static
 * program loads the host's module together with a second C library, and often crashes (rust-lang/rust#100711). */
#include <features.h>
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "the static binary needs glibc 2.34 or later to resolve host names"
#endif

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
}
