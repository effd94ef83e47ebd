// Package phrase builds messages that programs can recognize and translate. Each has a kind, named
// arguments and an English text.
//
// The package's JSON files hold the template of every kind. Kinds and argument names are part of
// the HTTP API, so they may be added but never renamed.
package phrase

import (
	"embed"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/musterhq/muster/internal/base/clip"
)

//go:embed *.json
var english embed.FS

var templates = sync.OnceValue(func() (byKind map[string]string) {
	files, _ := english.ReadDir(".")
	for _, file := range files {
		data, _ := english.ReadFile(file.Name())
		if err := json.Unmarshal(data, &byKind); err != nil {
			panic("phrase: " + file.Name() + ": " + err.Error())
		}
	}
	return byKind
})

// A Phrase is a message of one or a few sentences. Its arguments may contain arbitrary user input,
// and must be escaped for display.
type Phrase struct {
	Kind string            `json:"kind"`
	Args map[string]string `json:"args"`
	Text string            `json:"text"`
}

// New returns a phrase with arguments given as name-value pairs. It panics if the kind is unknown
// or an argument is missing.
func New(kind string, pairs ...any) Phrase {
	p := Phrase{Kind: kind, Args: make(map[string]string, len(pairs)/2)}
	for i := 0; i < len(pairs); i += 2 {
		p.Args[pairs[i].(string)] = format(pairs[i+1])
	}
	template, ok := templates()[kind]
	if !ok {
		panic("phrase: no template for " + kind)
	}
	parts := strings.Split(template, "{")
	for i := 1; i < len(parts); i++ {
		name, rest, _ := strings.Cut(parts[i], "}")
		value, ok := p.Args[name]
		if !ok {
			panic("phrase: " + kind + " needs " + name)
		}
		parts[i] = value + rest
	}
	p.Text = strings.Join(parts, "")
	return p
}

func format(value any) string {
	const longestList = 10
	switch v := value.(type) {
	case time.Time:
		return v.UTC().Format(time.RFC3339)
	case []byte:
		return Quote(v)
	case []string:
		if len(v) > longestList {
			return fmt.Sprintf("%s, … (%d)", strings.Join(v[:longestList], ", "), len(v))
		}
		return strings.Join(v, ", ")
	}
	return fmt.Sprint(value)
}

// Quote formats a value in quotes, and shortens it if it is long.
func Quote(value []byte) string {
	const longest = 80
	if len(value) > longest {
		return strconv.Quote(string(clip.Bytes(value, longest))) + "…"
	}
	return strconv.Quote(string(value))
}

// Bytes formats a size in decimal units, as etcdctl does.
func Bytes(n int64) string { return humanize.Bytes(uint64(max(n, 0))) }

// BinaryBytes formats a size in binary units such as MiB, which are the usual units of a quota.
func BinaryBytes(n int64) string {
	size, unit := float64(n), "B"
	for _, next := range [...]string{"KiB", "MiB", "GiB", "TiB"} {
		if size >= 1024 {
			size, unit = size/1024, next
		}
	}
	return fmt.Sprintf("%.4g %s", size, unit)
}

// Count formats a number with its noun, which takes an s in the plural.
func Count[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
