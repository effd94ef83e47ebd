// Package statefile reads and writes the JSON files in which a registrar and its sources keep state
// across restarts. A damaged file is renamed and reported; it never prevents a start.
package statefile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"

	"github.com/musterhq/muster/internal/files/atomicfile"
)

const damagedSuffix = ".damaged"

// SetAside renames a damaged file and logs the cause.
func SetAside(path string, cause error, log *slog.Logger) {
	if err := os.Rename(path, path+damagedSuffix); err != nil {
		log.Error("cannot rename a damaged state file; ignoring it", "file", path, "cause", cause, "error", err)
		return
	}
	log.Error("renamed a damaged state file; continuing without it", "file", path, "kept_as", path+damagedSuffix, "cause", cause)
}

// Problems returns a one-line message if a damaged version of path, renamed by SetAside, still
// exists. The parameter consequence describes what may have been lost.
func Problems(path, consequence string) []string {
	if path == "" {
		return nil
	}
	if _, err := os.Lstat(path + damagedSuffix); err != nil {
		return nil
	}
	return []string{fmt.Sprintf("%s was damaged and has been renamed, so %s: delete %s to clear this message", path, consequence, path+damagedSuffix)}
}

// A Table is a JSON file of the form {"version": Version, Field: {KEY: VALUE, ...}}. If Path is
// empty, nothing is loaded or saved.
type Table[V any] struct {
	Path    string
	Field   string
	Version int
}

// usersField is the optional field that maps entries to their users. Earlier releases ignore it.
const usersField = "users"

// Load returns the entries of the file, or an empty map if there is no file. If the file is
// damaged, Load renames it and writes a new file with the entries that were still readable.
func (t Table[V]) Load(log *slog.Logger) map[string]V {
	entries, _ := t.LoadWithUsers(log)
	return entries
}

// LoadWithUsers is like Load, but also returns the users passed to SaveWithUsers.
func (t Table[V]) LoadWithUsers(log *slog.Logger) (entries map[string]V, users map[string]string) {
	entries = map[string]V{}
	if t.Path == "" {
		return entries, nil
	}
	data, err := os.ReadFile(t.Path)
	if err == nil {
		err = t.decode(data, entries, &users)
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return entries, users
	}
	SetAside(t.Path, err, log)
	if len(entries) > 0 {
		if err := t.SaveWithUsers(entries, users); err != nil {
			log.Error("cannot save the entries recovered from a damaged state file", "file", t.Path, "error", err)
		}
	}
	return entries, users
}

// decode reads one entry at a time, so that a truncated file still yields the entries before the
// cut.
func (t Table[V]) decode(data []byte, entries map[string]V, users *map[string]string) error {
	dec := json.NewDecoder(bytes.NewReader(data))
	version := t.Version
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
	if version != t.Version {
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
func (t Table[V]) Save(entries map[string]V) error { return t.SaveWithUsers(entries, nil) }

// SaveWithUsers is like Save, but also stores a user for some of the keys. The users come first in
// the file, so that a truncated file never has an entry whose user was cut off.
func (t Table[V]) SaveWithUsers(entries map[string]V, users map[string]string) error {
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
	return atomicfile.Replace(t.Path, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, "{\"version\":%d,%s%q:%s}\n", t.Version, head, t.Field, data)
		return err
	})
}
