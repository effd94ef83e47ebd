package server

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/process/config"
)

// readFile applies the settings in the configuration file, except those already set by a flag or an
// environment variable.
func (f *Flags) readFile(given map[string]bool) error {
	b, err := os.ReadFile(f.file)
	if err != nil {
		return fmt.Errorf("--config-file: %w", err)
	}
	all, err := yamlfile.Parse(b)
	if err == nil && all.Kind != yamlfile.Section && all.Kind != yamlfile.Nothing {
		err = &yamlfile.Error{Line: all.Line, Problem: "expected a mapping of settings, but found " + all.Kind.String(), Remedy: "use one setting per line, such as name: m1"}
	}
	if err != nil {
		return fmt.Errorf("--config-file %s: %w", f.file, yamlfile.Explain(b, err))
	}
	var errs []error
	for _, s := range flattenSections(all.Fields) {
		fl := f.set.Lookup(s.Name)
		if (fl == nil || fl.Name != s.Name) && isEmptyValue(s.Value) {
			continue // ignore unknown fields that are empty, because etcd's sample file has them
		}
		if fl == nil || fl.Name == "config-file" || s.Name == "help" || s.Name == "version" {
			errs = append(errs, fmt.Errorf("--config-file %s: line %d: unknown field %q: remove it, or see `muster server --help` for the valid field names", f.file, s.Line, s.Name))
			continue
		}
		if given[s.Name] || s.Kind == yamlfile.Nothing {
			continue
		}
		setting := yamlfile.Value{Fields: []yamlfile.Field{s}}
		if err := setting.CheckTyping(func(string) bool { return config.IsList(fl) }); err != nil {
			errs = append(errs, fmt.Errorf("--config-file %s: %w", f.file, err))
			continue
		}
		text, err := flagText(fl, s.Value)
		if err == nil {
			err = config.SetFlag(f.set, s.Name, text)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("--config-file %s: line %d: field %q: %q: %w", f.file, s.Line, s.Name, text, err))
		}
	}
	return yamlfile.Explain(b, errors.Join(errs...))
}

// useLegacyDataDir selects the data directory that releases up to 0.2.0 used, if it exists and the
// configured directory does not. Those releases normalized numeric values in the configuration
// file, so "name: 0123" was read as octal and gave the directory 83.muster.
func (f *Flags) useLegacyDataDir(given map[string]bool) (warnings []string) {
	written, read := f.cfg.DataDir, normalizeNumber(f.cfg.DataDir)
	if written == "" {
		written, read = f.cfg.Name+".muster", normalizeNumber(f.cfg.Name)+".muster"
	}
	if given["data-dir"] || f.cfg.DataDir == "" && given["name"] || read == written {
		return nil
	}
	if _, err := os.Stat(written); err == nil {
		return nil
	}
	if _, err := os.Stat(read); err != nil {
		return nil
	}
	f.cfg.DataDir = read
	return []string{fmt.Sprintf("using the data directory %s, which an earlier release created because it read the name or data-dir setting in the configuration file as a number: set data-dir: %q in that file", read, read)}
}

func normalizeNumber(text string) string {
	if n, err := strconv.ParseInt(text, 0, 64); err == nil {
		return strconv.FormatInt(n, 10)
	}
	if n, err := strconv.ParseFloat(text, 64); err == nil {
		return fmt.Sprint(n)
	}
	return text
}

// flattenSections replaces the two TLS sections of etcd's configuration file with top-level fields
// named after the corresponding flags.
func flattenSections(settings []yamlfile.Field) (flat []yamlfile.Field) {
	prefixes := map[string]string{"client-transport-security": "", "peer-transport-security": "peer-"}
	for _, s := range settings {
		prefix, known := prefixes[s.Name]
		if !known || s.Kind != yamlfile.Section {
			flat = append(flat, s)
			continue
		}
		for _, within := range s.Fields {
			if strings.HasPrefix(within.Name, "allowed-") {
				within.Name = "cert-" + within.Name
			}
			within.Name = prefix + within.Name
			flat = append(flat, within)
		}
	}
	return flat
}

// isEmptyValue reports whether v is equivalent to omitting the field.
func isEmptyValue(v yamlfile.Value) bool {
	for _, f := range v.Fields {
		if !isEmptyValue(f.Value) {
			return false
		}
	}
	return len(v.Items) == 0 && (v.Text == "" || v.Text == "false")
}

// nanos matches a number that is too large to be a plausible count of seconds.
var nanos = lazyregexp.New(`^\d{7,}$`)

// flagText converts a value from the configuration file to the text that its flag accepts.
func flagText(fl *pflag.Flag, v yamlfile.Value) (string, error) {
	switch v.Kind {
	case yamlfile.Section:
		return "{…}", errors.New("expected a single value: quote the value if it contains brackets")
	case yamlfile.List:
		_, isList := fl.Value.(config.List)
		items := make([]string, len(v.Items))
		for i, item := range v.Items {
			if item.Kind != yamlfile.Text && item.Kind != yamlfile.Nothing {
				return "[…]", errors.New("each list item must be a single value")
			}
			items[i] = item.Text
			if isList && strings.ContainsAny(item.Text, `,"`) {
				items[i] = `"` + strings.ReplaceAll(item.Text, `"`, `""`) + `"`
			}
		}
		return strings.Join(items, ","), nil
	}
	if digits, err := parse.Count(v.Text); err == nil {
		switch {
		case fl.Value.Type() == "duration" && nanos.MatchString(digits):
			return digits + "ns", nil // etcd's configuration file uses nanoseconds
		case strings.Contains(fl.Value.Type(), "int"), fl.Name == "auto-compaction-retention":
			return digits, nil
		}
	}
	return v.Text, nil
}
