/* Included by scripts/wheel, so that a kernel that is built on a new glibc loads on an old one.

   The linker would bind exp to its symbol version of glibc 2.29. The first version computes the
   same values, and differs only in how it reports an overflow. */
#if defined(__x86_64__)
__asm__(".symver exp, exp@GLIBC_2.2.5");
#elif defined(__aarch64__)
__asm__(".symver exp, exp@GLIBC_2.17");
#endif
