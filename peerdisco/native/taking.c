/* Taking records from the user's functions, and what these may be. */

#include "loops.h"

/* How the parts of one record are copied. `memo` is made when it is first needed. */
typedef struct {
    PyObject *copy, *immutable, *memo;
} Copying;

static PyObject *settled(PyObject *part, int is_shared, Copying *with);

static int
is_immutable(PyObject *part, const Copying *with)
{
    if (is_plain(part))
        return 1;
    if (PyTuple_CheckExact(part) || PyList_CheckExact(part) || PyDict_CheckExact(part))
        return 0;
    int found = PySet_Contains(with->immutable, (PyObject *)Py_TYPE(part));
    if (found < 0)
        PyErr_Clear(); /* `copy` raises it again */
    return found > 0;
}

/* Whether a dictionary has only keys that need no copy: immutable ones, and tuples of these. */
static int
has_immutable_keys(PyObject *part, const Copying *with)
{
    PyObject *key;
    int immutable = 1;
    for (Py_ssize_t position = 0; immutable && PyDict_Next(part, &position, &key, NULL);) {
        Py_INCREF(key);
        if (!PyTuple_CheckExact(key))
            immutable = is_immutable(key, with);
        else
            for (Py_ssize_t index = 0; immutable && index < Py_SIZE(key); index++)
                immutable = is_immutable(PyTuple_GetItem(key, index), with);
        Py_DECREF(key);
    }
    return immutable;
}

static int
has_plain_fields(PyObject *tuple)
{
    for (Py_ssize_t index = 0; index < Py_SIZE(tuple); index++)
        if (!is_plain(PyTuple_GetItem(tuple, index)))
            return 0;
    return 1;
}

/* The tuple itself, if nothing in it had to be copied. */
static PyObject *
settled_tuple(PyObject *part, int is_shared, Copying *with)
{
    PyObject *fields = NULL;
    for (Py_ssize_t index = 0; index < Py_SIZE(part); index++) {
        PyObject *field = PyTuple_GetItem(part, index);
        if (is_plain(field))
            continue;
        PyObject *after = settled(field, is_shared || Py_REFCNT(field) > 1, with);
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

/* The same for an item of a shallow copy, to which that and its original refer. */
static PyObject *
settled_item(PyObject *item, Copying *with)
{
    int is_shared = Py_REFCNT(item) > 2;
    Py_INCREF(item);
    PyObject *after = settled(item, is_shared, with);
    Py_DECREF(item);
    return after;
}

static int
settle_list(PyObject *list, Copying *with)
{
    for (Py_ssize_t index = 0; index < Py_SIZE(list); index++) {
        PyObject *item = PyList_GetItem(list, index);
        if (is_plain(item))
            continue;
        PyObject *after = settled_item(item, with);
        if (after == NULL || PyList_SetItem(list, index, after) < 0)
            return FAILED;
    }
    return DONE;
}

static int
settle_dict(PyObject *dict, Copying *with)
{
    PyObject *key, *value;
    for (Py_ssize_t position = 0; PyDict_Next(dict, &position, &key, &value);) {
        if (is_plain(value))
            continue;
        Py_INCREF(key);
        PyObject *after = settled_item(value, with);
        int has_failed = after == NULL || PyDict_SetItem(dict, key, after) < 0;
        Py_DECREF(key);
        Py_XDECREF(after);
        if (has_failed)
            return FAILED;
    }
    return DONE;
}

static PyObject *
memo_of(Copying *with)
{
    if (with->memo == NULL)
        with->memo = PyDict_New();
    return with->memo;
}

/* A copy of a list or a dictionary. One that the record may hold twice is copied once. */
static PyObject *
settled_container(PyObject *part, int is_shared, Copying *with)
{
    PyObject *id = NULL, *copy = NULL;
    if (is_shared) {
        if (memo_of(with) == NULL || (id = PyLong_FromVoidPtr(part)) == NULL)
            return NULL;
        if ((copy = PyDict_GetItem(with->memo, id)) != NULL) {
            Py_DECREF(id);
            return Py_NewRef(copy);
        }
    }
    int is_list = PyList_CheckExact(part);
    copy = is_list ? PyList_GetSlice(part, 0, PY_SSIZE_T_MAX) : PyDict_Copy(part);
    if (copy != NULL && id != NULL && PyDict_SetItem(with->memo, id, copy) < 0)
        Py_CLEAR(copy);
    Py_XDECREF(id);
    if (copy != NULL && (is_list ? settle_list(copy, with) : settle_dict(copy, with)) == FAILED)
        Py_CLEAR(copy);
    return copy;
}

/* A new reference to what the function cannot change any more. Unless `is_shared`, only one path
   leads from the record to the part, which saves the memo. */
static PyObject *
settled(PyObject *part, int is_shared, Copying *with)
{
    if (is_immutable(part, with))
        return Py_NewRef(part);
    int is_tuple = PyTuple_CheckExact(part);
    if (is_tuple && has_plain_fields(part)) {
        PyObject_GC_UnTrack(part); /* as the garbage collector would, after a slower search */
        return Py_NewRef(part);
    }
    if (!is_tuple && !PyList_CheckExact(part)
        && !(PyDict_CheckExact(part) && has_immutable_keys(part, with))) {
        if (memo_of(with) == NULL)
            return NULL;
        return PyObject_CallFunctionObjArgs(with->copy, part, with->memo, NULL);
    }
    if (Py_EnterRecursiveCall(" while a record is copied"))
        return NULL;
    PyObject *after = (is_tuple ? settled_tuple : settled_container)(part, is_shared, with);
    Py_LeaveRecursiveCall();
    return after;
}

PyObject *
snapshot(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 3 || !PySet_Check(arguments[2])) {
        PyErr_SetString(PyExc_TypeError, "snapshot() takes a record, a function and a set");
        return NULL;
    }
    Copying with = {arguments[1], arguments[2], NULL};
    PyObject *record = settled(arguments[0], 1, &with);
    Py_XDECREF(with.memo);
    return record;
}

/* Store key and value of the next record; what is no plain pair of its own is left in `rest`. */
static int
take_pair(PyObject *records, PyObject **copiers, Copying *with, PyObject **pair, PyObject **rest)
{
    PyObject *record = PyIter_Next(records);
    if (record == NULL)
        return PyErr_Occurred() ? FAILED : UNKNOWN;
    if (!PyTuple_CheckExact(record) || Py_SIZE(record) != 2) {
        *rest = record;
        return UNKNOWN;
    }
    for (int index = 0; index < 2; index++) {
        PyObject *part = PyTuple_GetItem(record, index);
        with->copy = copiers[index];
        pair[index] = is_plain(part)
                          ? Py_NewRef(part)
                          : settled(part, Py_REFCNT(record) > 1 || Py_REFCNT(part) > 1, with);
        if (pair[index] == NULL)
            break;
    }
    Py_CLEAR(with->memo);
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
    PyObject *source, *rest = NULL, *keys = NULL, *values = NULL;
    PyObject *copiers[2] = {NULL, NULL}; /* for keys and for values */
    Py_ssize_t room, count = 0;
    Copying with = {NULL, NULL, NULL};
    if (!PyArg_ParseTuple(arguments, "OnOO!|O:take", &source, &room, &copiers[1], &PySet_Type,
                          &with.immutable, &copiers[0]))
        return NULL;
    if (copiers[0] == NULL)
        copiers[0] = copiers[1];
    PyObject *records = PyObject_GetIter(source);
    if (records == NULL)
        return NULL;
    /* The function runs on between records, so they are in no object yet that it could reach. */
    PyObject **parts = room < 0 ? NULL : PyMem_Calloc((size_t)room + 1, 2 * sizeof(PyObject *));
    int outcome = parts == NULL ? FAILED : DONE;
    if (parts == NULL)
        PyErr_NoMemory();
    while (outcome == DONE && count < room) {
        outcome = take_pair(records, copiers, &with, parts + 2 * count, &rest);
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

PyObject *
unzip(PyObject *Py_UNUSED(module), PyObject *pairs)
{
    if (!PyList_CheckExact(pairs))
        return Py_NewRef(Py_None);
    Py_ssize_t count = Py_SIZE(pairs);
    PyObject *keys = PyList_New(count), *values = keys == NULL ? NULL : PyList_New(count);
    /* A collection, and so a finalizer that changes the list, may have run. */
    int outcome = values == NULL ? FAILED : Py_SIZE(pairs) == count ? DONE : UNKNOWN;
    for (Py_ssize_t index = 0; outcome == DONE && index < count; index++) {
        PyObject *pair = PyList_GetItem(pairs, index);
        if (!PyTuple_CheckExact(pair) || Py_SIZE(pair) != 2)
            outcome = UNKNOWN;
        else {
            PyList_SetItem(keys, index, Py_NewRef(PyTuple_GetItem(pair, 0)));
            PyList_SetItem(values, index, Py_NewRef(PyTuple_GetItem(pair, 1)));
        }
    }
    if (outcome == DONE)
        return Py_BuildValue("NN", keys, values);
    Py_XDECREF(keys);
    Py_XDECREF(values);
    return outcome == UNKNOWN ? Py_NewRef(Py_None) : NULL;
}

PyObject *
types(PyObject *Py_UNUSED(module), PyObject *column)
{
    if (!PyList_CheckExact(column))
        return Py_NewRef(Py_None);
    PyObject *found = PySet_New(NULL), *last = NULL;
    for (Py_ssize_t index = 0; found != NULL && index < Py_SIZE(column); index++) {
        PyObject *type = (PyObject *)Py_TYPE(PyList_GetItem(column, index));
        if (type == last)
            continue;
        Py_INCREF(type); /* a metaclass may hash by code that changes the column */
        Py_XDECREF(last);
        if (PySet_Add(found, last = type) < 0)
            Py_CLEAR(found);
    }
    Py_XDECREF(last);
    return found;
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
