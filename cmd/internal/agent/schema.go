package agent

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/process/config"
)

// schema lists the settings. Every flag can also be set by an environment variable or by a key in
// the configuration file. Sections exist only in the file.
type schema struct {
	flags    *pflag.FlagSet
	sections map[string]*section
	live     map[string]bool // flags that a reload may change
	// owner is the part of the agent that is currently declaring its settings.
	owner part
}

type section struct {
	into  any
	owner part
	value yamlfile.Value
}

func newSchema() *schema {
	return &schema{flags: pflag.NewFlagSet("agent", pflag.ContinueOnError), sections: map[string]*section{}, live: map[string]bool{}}
}

// section declares a top-level key of the configuration file. The key's value is decoded into the
// second argument, which must be a value with yaml tags or a *yamlfile.Value. A nested key that
// matches a flag sets that flag instead; for example, "listen" under "consul" sets --consul-listen.
func (s *schema) section(name string, into any) {
	s.sections[name] = &section{into: into, owner: s.owner}
}

// reloadable lets a reload change these flags. A change to any other flag needs a restart.
func (s *schema) reloadable(flags ...string) {
	for _, name := range flags {
		s.live[name] = true
	}
}

// An assignment holds the values of a flag, and records where they were set for use in error
// messages.
type assignment struct {
	where  string
	values []string
}

// An assignments map holds the values to assign to flags, keyed by flag name.
type assignments map[string]assignment

// assign applies the given values to the flags that have not been set yet.
func (s *schema) assign(all assignments) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(all)) {
		f := s.flags.Lookup(name)
		if f.Changed {
			continue
		}
		f.Changed = true
		for _, v := range all[name].values {
			if err := f.Value.Set(v); err != nil {
				errs = append(errs, fmt.Errorf("%s: %q: %w", all[name].where, v, err))
			}
		}
	}
	return errors.Join(errs...)
}

func variableOf(flag string) string { return config.Variable(config.Prefix, flag) }

// readFile decodes the sections and returns the flag assignments in the file.
func (s *schema) readFile(name string, file yamlfile.Value) (assignments, error) {
	if file.Kind != yamlfile.Section && file.Kind != yamlfile.Nothing {
		return nil, &yamlfile.Error{Line: file.Line, Problem: "the file is " + file.Kind.String(), Remedy: "use key: value pairs, such as dns-listen: 127.0.0.1:8600"}
	}
	r := fileReader{schema: s, name: name, found: assignments{}}
	for _, f := range r.takeFlags("", file.Fields) {
		sec := s.sections[f.Name]
		if sec == nil {
			r.rejectUnknown("", f)
			continue
		}
		sec.value = f.Value
		if raw, ok := sec.into.(*yamlfile.Value); ok {
			*raw = f.Value
		} else if err := f.Decode(sec.into); err != nil {
			r.errs = append(r.errs, qualifyErrors(f.Name, err))
		}
	}
	return r.found, errors.Join(r.errs...)
}

// qualifyErrors prefixes the field names in err with the section's name.
func qualifyErrors(section string, err error) error {
	var joined interface{ Unwrap() []error }
	var one *yamlfile.Error
	if errors.As(err, &joined) {
		for _, e := range joined.Unwrap() {
			if !errors.As(e, &one) {
				continue
			}
			if one.Field != "" && one.Field[0] != '[' {
				one.Field = "." + one.Field
			}
			one.Field = section + one.Field
		}
	}
	return err
}

type fileReader struct {
	*schema
	name  string
	found assignments
	errs  []error
}

func flagOf(path string) string { return strings.NewReplacer("_", "-", ".", "-").Replace(path) }

// takeFlags records the fields that correspond to flags and returns the others.
func (r *fileReader) takeFlags(prefix string, fields []yamlfile.Field) (rest []yamlfile.Field) {
	for _, f := range fields {
		path := prefix + f.Name
		flag := r.flags.Lookup(flagOf(path))
		switch {
		case f.Kind == yamlfile.Section && (flag == nil || r.sections[path] != nil || len(r.keysUnder(path+".")) > 0):
			f.Fields = r.takeFlags(path+".", f.Fields)
			rest = append(rest, f)
		case flag == nil || flag.Name == "config" || f.Kind == yamlfile.List && r.sections[path] != nil:
			rest = append(rest, f)
		case f.Kind != yamlfile.Nothing:
			r.take(flag, path, f)
		}
	}
	return rest
}

func (r *fileReader) take(flag *pflag.Flag, path string, f yamlfile.Field) {
	refuse := func(problem, remedy string) {
		r.errs = append(r.errs, &yamlfile.Error{Line: f.Line, Field: path, Problem: problem, Remedy: remedy})
	}
	if _, twice := r.found[flag.Name]; twice {
		refuse(flag.Name+" is set twice", "remove the duplicate")
	}
	items := []yamlfile.Value{f.Value}
	_, replaces := flag.Value.(config.List)
	if kind := flag.Value.Type(); f.Kind == yamlfile.List && (replaces || kind == "stringSlice" || kind == "stringArray") {
		items = f.Items
	}
	a := assignment{where: fmt.Sprintf("%s: line %d: %s", r.name, f.Line, path)}
	for _, item := range items {
		if item.Kind != yamlfile.Text {
			refuse("the value is "+item.Kind.String(), "specify a single value, and quote it if it contains brackets")
		}
		a.values = append(a.values, item.Text)
	}
	if replaces && f.Kind == yamlfile.List {
		a.values = []string{config.JoinList(a.values)}
	}
	r.found[flag.Name] = a
}

// keysUnder returns the configuration keys that correspond to flags and begin with a prefix such as
// "dns.". The prefix is removed from the results.
func (r *fileReader) keysUnder(prefix string) (keys []string) {
	r.flags.VisitAll(func(f *pflag.Flag) {
		if key, ok := strings.CutPrefix(f.Name, flagOf(prefix)); ok {
			keys = append(keys, key)
		}
	})
	return keys
}

func (r *fileReader) rejectUnknown(prefix string, f yamlfile.Field) {
	path := prefix + f.Name
	keys := r.keysUnder(path + ".")
	e := &yamlfile.Error{Line: f.Line, Problem: fmt.Sprintf("unknown setting %.80q", path)}
	switch {
	case len(keys) > 0 && (f.Kind == yamlfile.Section || f.Kind == yamlfile.Nothing):
		for _, inner := range f.Fields {
			r.rejectUnknown(path+".", inner)
		}
		return
	case len(keys) > 0:
		e.Problem, e.Remedy = path+" is a section", "its keys are "+strings.Join(keys, ", ")
	case prefix != "":
		e.Remedy = "valid keys are " + strings.Join(r.keysUnder(prefix), ", ")
	default:
		e.Remedy = "use a flag's name from 'muster agent --help', or one of " + strings.Join(slices.Sorted(maps.Keys(r.sections)), ", ")
	}
	r.errs = append(r.errs, e)
}

// needRestart compares s with the reloaded settings in the argument next. It returns the names of
// the changed settings that take effect only after a restart.
func (s *schema) needRestart(next *schema) (names []string) {
	s.flags.VisitAll(func(f *pflag.Flag) {
		if !s.live[f.Name] && f.Value.String() != next.flags.Lookup(f.Name).Value.String() {
			names = append(names, f.Name)
		}
	})
	for name, sec := range s.sections {
		if _, ok := sec.owner.(reloader); !ok && canonicalText(sec.value) != canonicalText(next.sections[name].value) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// canonicalText renders v without line numbers and with sorted keys, for comparison.
func canonicalText(v yamlfile.Value) string {
	var inner []string
	for _, f := range v.Fields {
		inner = append(inner, strconv.Quote(f.Name)+canonicalText(f.Value))
	}
	slices.Sort(inner)
	for _, item := range v.Items {
		inner = append(inner, canonicalText(item))
	}
	return fmt.Sprintf("%q%s", v.Text, inner)
}
