package template

import (
	"bytes"
	"fmt"
	"os"
	"slices"
)

func isBlank(data []byte) bool { return len(bytes.TrimSpace(data)) == 0 }

// required returns the value of a key that the template cannot do without, and notes if it is blank.
func (p *pass) required(name string, value []byte) string {
	if isBlank(value) && !slices.Contains(p.emptyKeys, name) {
		p.emptyKeys = append(p.emptyKeys, name)
	}
	return string(value)
}

// refuseBlank returns an error if an empty key would replace the file's content with white space.
// Such a value is usually the output of a failed generator, so it is treated like a missing key.
func (p *pass) refuseBlank(out []byte) error {
	state := p.w.state
	if !isBlank(out) {
		state.EmptyKeys = p.emptyKeys
		return nil
	}

	// A key that was already empty while the output had content is not the cause.
	causes := slices.DeleteFunc(p.emptyKeys, func(name string) bool { return slices.Contains(state.EmptyKeys, name) })
	if len(causes) == 0 || !p.w.retains() || !p.w.hasContent() {
		return nil
	}
	return unknownError(fmt.Sprintf("key %q is empty, which would blank the output file: "+
		"give it a value, or set on_empty: render", causes[0]))
}

// hasContent reports whether the file, apart from any offer, holds more than white space.
func (w *worker) hasContent() bool {
	if c := w.state.Committed; c != nil {
		return !isBlank(c.Data)
	}

	info, err := os.Stat(w.Dest)
	if err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return false
	}
	data, err := os.ReadFile(w.Dest)
	return err != nil || !isBlank(data)
}
