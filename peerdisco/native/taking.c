/* Taking records from the user's functions, and what these may be. */

#include "loops.h"

static PyObject *settled_tuple(PyObject *part, PyObject *copy);

/* A new reference to what the function cannot change any more; `copy` is for what has no hash. */
static PyObject *
settled(PyObject *part, PyObject *copy)
{
    if (PyList_CheckExact(part))
        return PyList_GetSlice(part, 0, PY_SSIZE_T_MAX);
    if (PyTuple_CheckExact(part)) {
        if (Py_EnterRecursiveCall(" while a record is copied"))
            return NULL;
        PyObject *tuple = settled_tuple(part, copy);
        Py_LeaveRecursiveCall();
        return tuple;
    }
    if (!is_plain(part) && PyObject_Hash(part) == -1) {
        if (!PyErr_ExceptionMatches(PyExc_Exception))
            return NULL;
        PyErr_Clear();
        return PyObject_CallFunctionObjArgs(copy, part, NULL);
    }
    return Py_NewRef(part);
}

/* The tuple itself, if nothing in it had to be copied. */
static PyObject *
settled_tuple(PyObject *part, PyObject *copy)
{
    PyObject *fields = NULL;
    for (Py_ssize_t index = 0; index < Py_SIZE(part); index++) {
        PyObject *field = PyTuple_GetItem(part, index), *after = settled(field, copy);
        if (after == field) {
            Py_DECREF(after);
            continue;
        }
        if (after != NULL && fields == NULL)
            fields = PySequence_List(part);
        if (after == NULL || fields == NULL) {
            Py_XDECREF(after);
            Py_XDECREF(fields);
            return NULL;
        }
        PyList_SetItem(fields, index, after);
    }
    if (fields == NULL)
        return Py_NewRef(part);
    PyObject *tuple = PyList_AsTuple(fields);
    Py_DECREF(fields);
    return tuple;
}

/* Store key and value of the next record; what is no plain pair of its own is left in `rest`. */
static int
take_pair(PyObject *records, PyObject *copy, PyObject **pair, PyObject **rest)
{
    PyObject *record = PyIter_Next(records);
    if (record == NULL)
        return PyErr_Occurred() ? FAILED : UNKNOWN;
    if (!PyTuple_CheckExact(record) || Py_SIZE(record) != 2) {
        *rest = record;
        return UNKNOWN;
    }
    pair[0] = settled(PyTuple_GetItem(record, 0), copy);
    pair[1] = pair[0] == NULL ? NULL : settled(PyTuple_GetItem(record, 1), copy);
    Py_DECREF(record);
    return pair[1] == NULL ? FAILED : DONE;
}

/* A list of every second part, which takes over their references. */
static PyObject *
every_second(PyObject **parts, Py_ssize_t count)
{
    PyObject *column = PyList_New(count);
    for (Py_ssize_t index = 0; column != NULL && index < count; index++) {
        PyList_SetItem(column, index, parts[2 * index]);
        parts[2 * index] = NULL;
    }
    return column;
}

PyObject *
take(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *source, *copy, *rest = NULL, *keys = NULL, *values = NULL;
    Py_ssize_t room, count = 0;
    if (!PyArg_ParseTuple(arguments, "OnO:take", &source, &room, &copy))
        return NULL;
    PyObject *records = PyObject_GetIter(source);
    if (records == NULL)
        return NULL;
    /* The function runs on between records, so they are in no object yet that it could reach. */
    PyObject **parts = room < 0 ? NULL : PyMem_Calloc((size_t)room + 1, 2 * sizeof(PyObject *));
    int outcome = parts == NULL ? FAILED : DONE;
    if (parts == NULL)
        PyErr_NoMemory();
    while (outcome == DONE && count < room) {
        outcome = take_pair(records, copy, parts + 2 * count, &rest);
        count += outcome == DONE;
    }
    Py_DECREF(records);
    if (outcome != FAILED)
        keys = every_second(parts, count);
    if (keys != NULL)
        values = every_second(parts + 1, count);
    /* Nothing is left there but after a failure. */
    for (Py_ssize_t index = 0; parts != NULL && index < 2 * count + 2 && values == NULL; index++)
        Py_XDECREF(parts[index]);
    PyMem_Free(parts);
    if (values == NULL) {
        Py_XDECREF(keys);
        Py_XDECREF(rest);
        return NULL;
    }
    if (rest == NULL)
        return Py_BuildValue("NN()", keys, values);
    return Py_BuildValue("NN(N)", keys, values, rest);
}

static int
is_small_part(PyObject *part, Py_ssize_t size_max)
{
    if (PyUnicode_CheckExact(part))
        return PyUnicode_GetLength(part) <= size_max;
    return PyBytes_CheckExact(part) ? PyBytes_Size(part) <= size_max : is_plain(part);
}

PyObject *
is_small(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    PyObject *column;
    Py_ssize_t size_max;
    if (!PyArg_ParseTuple(arguments, "O!n:is_small", &PyList_Type, &column, &size_max))
        return NULL;
    Py_ssize_t count = PyList_Size(column);
    int has_tuples = count > 0 && PyTuple_CheckExact(PyList_GetItem(column, 0)), small = 1;
    for (Py_ssize_t index = 0; small && index < count; index++) {
        PyObject *part = PyList_GetItem(column, index);
        if (!has_tuples)
            small = is_small_part(part, size_max);
        else if ((small = PyTuple_CheckExact(part)))
            for (Py_ssize_t field = 0; small && field < Py_SIZE(part); field++)
                small = is_small_part(PyTuple_GetItem(part, field), size_max);
    }
    return PyBool_FromLong(small);
}
