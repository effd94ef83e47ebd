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

	"github.com/musterhq/muster/internal/base/parse"
)

// Flags applies [Set] to the flags of cmd and all its subcommands.
func Flags(cmd *cobra.Command) {
	Set(cmd.PersistentFlags())
	Set(cmd.Flags())
	for _, c := range cmd.Commands() {
		Flags(c)
	}
}

// Set makes the flags accept the syntax of internal/base/parse, such as "2d", "2MiB" and "yes".
func Set(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if _, done := f.Value.(lenientValue); done {
			return
		}
		if read := normalizerFor(f); read != nil {
			f.Value = lenientValue{f.Value, read}
			if f.DefValue == "0s" || f.DefValue == "[]" {
				f.DefValue = "" // so that help omits the default
			}
		}
	})
}

// Alias makes fs accept another name for a flag. The alias has no environment variable.
func Alias(fs *pflag.FlagSet, alias, flag string) {
	fs.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if name == alias {
			name = flag
		}
		return pflag.NormalizedName(name)
	})
}

// A lenientValue converts its input to the canonical syntax of the wrapped value before setting it.
type lenientValue struct {
	pflag.Value
	normalize func(string) (string, error)
}

func (v lenientValue) Set(typed string) error {
	s, err := v.normalize(typed)
	if err != nil {
		return err
	}
	// A normalized integer can be refused only for its range, which pflag's error does not say.
	if err = v.Value.Set(s); err != nil && strings.HasSuffix(err.Error(), " integer") {
		return fmt.Errorf("%s is out of range", s)
	}
	return err
}

// normalizerFor returns the function that normalizes a flag's input, chosen by the flag's type and
// name. It returns nil for a flag that takes plain text.
func normalizerFor(f *pflag.Flag) func(string) (string, error) {
	switch f.Value.Type() {
	case "duration":
		return normalizer(parse.Duration, time.Duration.String)
	case "bool":
		return normalizer(parse.Bool, strconv.FormatBool)
	case "float64":
		return normalizer(parse.Number, func(n float64) string { return strconv.FormatFloat(n, 'g', -1, 64) })
	case "stringSlice":
		return normalizer(parse.List, JoinList)
	case "stringToString":
		return normalizePairs
	case "int", "int8", "int32", "int64", "uint", "uint16", "uint32", "uint64":
		switch {
		case strings.HasSuffix(f.Name, "bytes"):
			return normalizer(parse.Size, formatInt)
		case strings.HasSuffix(f.Name, "ttl"):
			return normalizer(parse.Seconds, formatInt)
		}
		return parse.Count
	}
	return nil
}

// normalizer returns a function that parses a value with the read function and formats it with the
// write function.
func normalizer[T any](read func(string) (T, error), write func(T) string) func(string) (string, error) {
	return func(s string) (string, error) {
		v, err := read(s)
		if err != nil {
			return "", err
		}
		return write(v), nil
	}
}

// normalizePairs protects the quotation marks in the values of KEY=VALUE,… from pflag, which trims
// them from a single pair and rejects them in several. A pair that is wholly quoted loses its marks.
func normalizePairs(s string) (string, error) {
	switch n := strings.Count(s, "="); {
	case n == 0 || !strings.Contains(s, `"`), n == 1 && s[0] == '"':
		return s, nil
	case n == 1:
		return JoinList([]string{s, s}), nil // pflag reads CSV only if there are several pairs
	}

	pairs, err := csv.NewReader(strings.NewReader(s)).Read()
	if errors.Is(err, csv.ErrBareQuote) {
		r := csv.NewReader(strings.NewReader(s))
		r.LazyQuotes = true
		pairs, err = r.Read()
	}
	return JoinList(pairs), err
}

func formatInt(n int64) string { return strconv.FormatInt(n, 10) }

// JoinList returns items as they would be typed after a flag, quoted where necessary.
func JoinList(items []string) string {
	if len(items) == 0 {
		return ""
	}
	var b strings.Builder
	w := csv.NewWriter(&b)
	_ = w.Write(items) // writing to a Builder cannot fail
	w.Flush()
	return strings.TrimSuffix(b.String(), "\n")
}
