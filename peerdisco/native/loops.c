/* The module, calling combiners and counting lines. The other files have its hot loops. */

#include "loops.h"

/* What `combine` does with each record. */
typedef struct {
    PyObject *combiner, *buffers, *params, *store;
} Combining;

static int
combine_pair(const Combining *with, PyObject *label, PyObject *key, PyObject *value)
{
    PyObject *buffer = Py_XNewRef(PyDict_GetItemWithError(with->buffers, label));
    if (buffer == NULL) {
        buffer = PyErr_Occurred() ? NULL : PyDict_New();
        if (buffer == NULL || PyDict_SetItem(with->buffers, label, buffer) < 0) {
            Py_XDECREF(buffer);
            return FAILED;
        }
    }
    PyObject *records = PyObject_CallFunctionObjArgs(
        with->combiner, key, value, buffer, Py_False, with->params, NULL);
    Py_DECREF(buffer);
    PyObject *stored = records;
    if (records != NULL && records != Py_None) {
        stored = PyObject_CallFunctionObjArgs(with->store, label, records, NULL);
        Py_DECREF(records);
    }
    Py_XDECREF(stored);
    return stored == NULL ? FAILED : DONE;
}

PyObject *
combine(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Combining with;
    PyObject *labels, *keys, *values;
    if (!PyArg_ParseTuple(arguments, "OO!O!O!O!OO:combine", &with.combiner, &PyDict_Type,
                          &with.buffers, &PyList_Type, &labels, &PyList_Type, &keys, &PyList_Type,
                          &values, &with.params, &with.store))
        return NULL;
    for (Py_ssize_t index = 0; index < PyList_Size(keys); index++) {
        PyObject *key = Py_NewRef(PyList_GetItem(keys, index));
        PyObject *value = Py_XNewRef(PyList_GetItem(values, index));
        PyObject *label = value == NULL ? NULL : Py_XNewRef(PyList_GetItem(labels, index));
        int outcome = label == NULL ? FAILED : combine_pair(&with, label, key, value);
        Py_DECREF(key);
        Py_XDECREF(value);
        Py_XDECREF(label);
        if (outcome == FAILED)
            return NULL;
    }
    return Py_NewRef(Py_None);
}

static PyObject *
line_ends(PyObject *Py_UNUSED(module), PyObject *text)
{
    char *data;
    Py_ssize_t size, count = 0, index = 0;
    if (PyBytes_AsStringAndSize(text, &data, &size) < 0)
        return NULL;
    for (; index + 64 <= size; index += 64) { /* in a shape that compilers make vectors of */
        unsigned char some = 0;
        for (int step = 0; step < 64; step++)
            some += data[index + step] == '\n';
        count += some;
    }
    for (; index < size; index++)
        count += data[index] == '\n';
    return PyLong_FromSsize_t(count);
}

/* ---- The module ---- */

#ifndef SOURCE
#define SOURCE 0 /* the checksum of these files, by which an outdated module is recognised */
#endif

static int
prepare(PyObject *module)
{
    fill_crc_table();
    PyObject *counts = PyType_FromSpec(&counts_spec);
    int outcome = counts == NULL ? -1 : PyModule_AddObjectRef(module, "Counts", counts);
    Py_XDECREF(counts);
    return outcome < 0 ? -1 : PyModule_AddIntConstant(module, "SOURCE", SOURCE);
}

static PyMethodDef methods[] = {
    {"mix_words", mix_words, METH_VARARGS, NULL},
    {"byte_words", byte_words, METH_VARARGS, NULL},
    {"group_rows", group_rows, METH_VARARGS, NULL},
    {"labels", labels, METH_VARARGS, NULL},
    {"take", take, METH_VARARGS, NULL},
    {"snapshot", (PyCFunction)(void (*)(void))snapshot, METH_FASTCALL, NULL},
    {"sort", sort, METH_VARARGS, NULL},
    {"order", order, METH_O, NULL},
    {"pick", pick, METH_VARARGS, NULL},
    {"ranges", ranges, METH_VARARGS, NULL},
    {"split", split, METH_VARARGS, NULL},
    {"unzip", unzip, METH_O, NULL},
    {"types", types, METH_O, NULL},
    {"dumps", dumps, METH_VARARGS, NULL},
    {"is_small", is_small, METH_VARARGS, NULL},
    {"combine", combine, METH_VARARGS, NULL},
    {"line_ends", line_ends, METH_O, NULL},
    {"use_huge_pages", use_huge_pages, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {
    {Py_mod_exec, prepare},
    {0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "peerdisco.native.loops",
    .m_methods = methods,
    .m_slots = slots,
};

PyMODINIT_FUNC
PyInit_loops(void)
{
    return PyModuleDef_Init(&definition);
}
