package statefile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
)

const tableVersion = 1

// A Table is a File of the form {"version": 1, Field: {KEY: VALUE, ...}}.
type Table[V any] struct {
	File
	Field string
}

// usersField is the optional field that maps entries to their users. Files that early releases
// stored lack it.
const usersField = "users"

// Load returns the entries of the file, or an empty map if there is no file. If the file is
// damaged, Load renames it and writes a new file with the entries that were still readable.
func (t *Table[V]) Load() map[string]V {
	entries, _ := t.LoadWithUsers()
	return entries
}

// LoadWithUsers is like Load, but also returns the users passed to SaveWithUsers.
func (t *Table[V]) LoadWithUsers() (entries map[string]V, users map[string]string) {
	entries = map[string]V{}
	err := t.File.Load(func(data []byte) error { return t.decode(data, entries, &users) })
	if err != nil && len(entries) > 0 {
		_ = t.SaveWithUsers(entries, users) // a failure is logged
	}
	return entries, users
}

// decode reads one entry at a time, so that a truncated file still yields the entries before the
// cut.
func (t *Table[V]) decode(data []byte, entries map[string]V, users *map[string]string) error {
	dec := json.NewDecoder(bytes.NewReader(data))
	version := tableVersion
	var invalid error
	err := decodeObject(dec, func(field string) error {
		switch field {
		case "version":
			return dec.Decode(&version)
		case usersField:
			return dec.Decode(users)
		case t.Field:
			return decodeObject(dec, func(key string) error {
				var raw json.RawMessage
				if err := dec.Decode(&raw); err != nil {
					return err
				}
				var value V
				if err := json.Unmarshal(raw, &value); err != nil {
					invalid = errors.Join(invalid, fmt.Errorf("entry %.80q: %w", key, err))
				} else {
					entries[key] = value
				}
				return nil
			})
		}
		return dec.Decode(new(json.RawMessage))
	})
	if version != tableVersion {
		clear(entries)
		return fmt.Errorf("format version %d is unknown", version)
	}
	return errors.Join(invalid, err)
}

// decodeObject calls decodeValue for each key of the next object. Null counts as an empty object.
func decodeObject(dec *json.Decoder, decodeValue func(key string) error) error {
	token, err := dec.Token()
	if err != nil || token == nil {
		return err
	}
	if token != json.Delim('{') {
		return errors.New("expected a JSON object")
	}
	for dec.More() {
		if token, err = dec.Token(); err != nil {
			return err
		}
		key, _ := token.(string)
		if err := decodeValue(key); err != nil {
			return err
		}
	}
	_, err = dec.Token()
	return err
}

// Save replaces the file atomically.
func (t *Table[V]) Save(entries map[string]V) error { return t.SaveWithUsers(entries, nil) }

// SaveWithUsers is like Save, but also stores a user for some of the keys. The users come first in
// the file, so that a truncated file never has an entry whose user was cut off.
func (t *Table[V]) SaveWithUsers(entries map[string]V, users map[string]string) error {
	if t.Path == "" {
		return nil
	}
	data, err := json.Marshal(entries)
	if err != nil {
		return err
	}
	head := ""
	if len(users) > 0 {
		names, _ := json.Marshal(users) // strings always marshal
		head = fmt.Sprintf("%q:%s,", usersField, names)
	}
	return t.File.Save(fmt.Appendf(nil, "{\"version\":%d,%s%q:%s}\n", tableVersion, head, t.Field, data))
}
