/* What the files of the module share. `Loops` in __init__.py says what each function does.

   Only the stable interface of CPython 3.14 is needed, so one file serves all later ones. */

#define Py_LIMITED_API 0x030E0000
#include <Python.h>
#include <stdint.h>
#include <string.h>

/* Counts and sizes are not checked for what would overflow fewer bits. */
_Static_assert(sizeof(Py_ssize_t) == 8, "the module needs a machine of 64 bits");

/* FAILED leaves an exception, UNKNOWN is for Python to do. */
enum { FAILED = -1, DONE, UNKNOWN, UNEXPECTED };

PyObject *mix_words(PyObject *module, PyObject *arguments);
PyObject *byte_words(PyObject *module, PyObject *arguments);
PyObject *group_rows(PyObject *module, PyObject *arguments);

PyObject *labels(PyObject *module, PyObject *arguments);
PyObject *take(PyObject *module, PyObject *arguments);
PyObject *snapshot(PyObject *module, PyObject *const *arguments, Py_ssize_t count);
PyObject *unzip(PyObject *module, PyObject *pairs);
PyObject *types(PyObject *module, PyObject *column);
PyObject *dumps(PyObject *module, PyObject *arguments);
PyObject *is_small(PyObject *module, PyObject *arguments);
PyObject *sort(PyObject *module, PyObject *columns);
PyObject *order(PyObject *module, PyObject *column);
PyObject *pick(PyObject *module, PyObject *arguments);
PyObject *ranges(PyObject *module, PyObject *arguments);
PyObject *split(PyObject *module, PyObject *arguments);
PyObject *combine(PyObject *module, PyObject *arguments);
PyObject *use_huge_pages(PyObject *module, PyObject *none);

extern PyType_Spec counts_spec;

void fill_crc_table(void);

static inline int
is_plain(PyObject *part)
{
    return PyUnicode_CheckExact(part) || PyLong_CheckExact(part) || PyFloat_CheckExact(part)
        || part == Py_None || PyBytes_CheckExact(part) || PyBool_Check(part);
}

/* Text and bytes as they are in memory. */
static inline int
borrow(PyObject *key, const char **data, Py_ssize_t *size)
{
    if (PyUnicode_CheckExact(key)) {
        *data = PyUnicode_AsUTF8AndSize(key, size);
        if (*data != NULL)
            return DONE;
        if (!PyErr_ExceptionMatches(PyExc_UnicodeEncodeError))
            return FAILED;
        PyErr_Clear(); /* a lone surrogate */
        return UNKNOWN;
    }
    if (PyBytes_CheckExact(key)) {
        *data = PyBytes_AsString(key);
        *size = Py_SIZE(key);
        return DONE;
    }
    return UNKNOWN;
}
