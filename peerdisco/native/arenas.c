/* Python's objects on transparent huge pages.

   A task starts with no memory of its own, and its dictionaries are read at random: small pages
   cost it many page faults and TLB misses. CPython maps each arena by itself, at half the size of a
   huge page, so the kernel cannot use one. Here arenas are mapped in aligned pairs. */

#include "loops.h"

#ifdef __linux__
#include <stdatomic.h>
#include <sys/mman.h>

#define ARENA_BYTES ((size_t)1 << 20)
#define HUGE_PAGE_BYTES (2 * ARENA_BYTES)

/* PEP 445. It is not in the stable interface, so the module also loads without these functions. */
typedef struct {
    void *context;
    void *(*allocate)(void *context, size_t size);
    void (*free)(void *context, void *arena, size_t size);
} ArenaAllocator;

PyAPI_FUNC(void) PyObject_GetArenaAllocator(ArenaAllocator *) __attribute__((weak));
PyAPI_FUNC(void) PyObject_SetArenaAllocator(ArenaAllocator *) __attribute__((weak));

static ArenaAllocator usual;  /* its `free` unmaps our arenas, too */
static _Atomic(char *) spare; /* the second of a pair; subinterpreters share no lock */

static void *
allocate(void *context, size_t size)
{
    if (size != ARENA_BYTES)
        return usual.allocate(context, size);
    char *arena = atomic_exchange(&spare, NULL);
    if (arena != NULL)
        return arena;
    char *mapped = mmap(NULL, 2 * HUGE_PAGE_BYTES, PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (mapped == MAP_FAILED) /* a single one may still fit the task's limit */
        return usual.allocate(context, size);
    /* The higher place adjoins the pair before it, so that their mappings merge. */
    size_t after = (uintptr_t)mapped % HUGE_PAGE_BYTES;
    arena = mapped + HUGE_PAGE_BYTES - after;
    munmap(mapped, HUGE_PAGE_BYTES - after);
    if (after > 0)
        munmap(arena + HUGE_PAGE_BYTES, after);
    madvise(arena, HUGE_PAGE_BYTES, MADV_HUGEPAGE);
    char *other = atomic_exchange(&spare, arena + ARENA_BYTES);
    if (other != NULL)
        munmap(other, ARENA_BYTES);
    return arena;
}
#endif

PyObject *
use_huge_pages(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none))
{
#ifdef __linux__
    if (usual.allocate == NULL && PyObject_GetArenaAllocator && PyObject_SetArenaAllocator) {
        PyObject_GetArenaAllocator(&usual);
        PyObject_SetArenaAllocator(&(ArenaAllocator){usual.context, allocate, usual.free});
    }
#endif
    return Py_NewRef(Py_None);
}
