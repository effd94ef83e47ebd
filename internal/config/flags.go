package config

import (
	"encoding/csv"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/parse"
)

// Flags has the flags of a command, and of all below it, read as people type them.
func Flags(cmd *cobra.Command) {
	for _, set := range []*pflag.FlagSet{cmd.PersistentFlags(), cmd.Flags()} {
		Set(set)
	}
	for _, c := range cmd.Commands() {
		Flags(c)
	}
}

// Set does it for one set of flags.
func Set(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if _, done := f.Value.(value); done {
			return
		}
		if read := readerOf(f); read != nil {
			f.Value = value{f.Value, read}
			if f.DefValue == "0s" || f.DefValue == "[]" {
				f.DefValue = "" // by which help knows that there is nothing to tell
			}
		}
	})
}

// value reads what was typed, and sets the flag to it in the form that its type has.
type value struct {
	pflag.Value
	read func(string) (string, error)
}

func (v value) Set(typed string) error {
	s, err := v.read(typed)
	if err != nil {
		return err
	}
	if err := v.Value.Set(s); err != nil { // the form was right
		if errors.Is(err, strconv.ErrRange) {
			return fmt.Errorf("%s is more, or less, than there can be", s)
		}
		return err
	}
	return nil
}

// readerOf goes by a flag's type and by what it counts; nil is for text.
func readerOf(f *pflag.Flag) func(string) (string, error) {
	switch f.Value.Type() {
	case "duration":
		return written(parse.Duration, time.Duration.String)
	case "bool":
		return written(parse.Bool, strconv.FormatBool)
	case "float64":
		return written(parse.Number, func(n float64) string { return strconv.FormatFloat(n, 'g', -1, 64) })
	case "stringSlice":
		return written(parse.List, JoinList)
	case "int", "int8", "int32", "int64", "uint", "uint16", "uint32", "uint64":
		switch {
		case strings.HasSuffix(f.Name, "bytes"):
			return written(parse.Size, digits)
		case strings.HasSuffix(f.Name, "ttl"):
			return written(parse.Seconds, digits)
		}
		return parse.Count
	}
	return nil
}

// written reads a value and writes it in the form that pflag's types take.
func written[T any](read func(string) (T, error), write func(T) string) func(string) (string, error) {
	return func(s string) (string, error) {
		v, err := read(s)
		if err != nil {
			return "", err
		}
		return write(v), nil
	}
}

func digits(n int64) string { return strconv.FormatInt(n, 10) }

// JoinList returns items as they would be typed after a flag, quoted where necessary.
func JoinList(items []string) string {
	if len(items) == 0 {
		return ""
	}
	var b strings.Builder
	w := csv.NewWriter(&b)
	_ = w.Write(items) // a Builder takes all
	w.Flush()
	return strings.TrimSuffix(b.String(), "\n")
}
