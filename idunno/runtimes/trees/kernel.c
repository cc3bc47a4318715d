/* The tree kernel. build.py compiles this file, and library.py loads the result. */

/* The variants that this CPU can run, best first, separated by spaces. */
const char *variants(void) { return "plain"; }
