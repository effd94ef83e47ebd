package template

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"
	"time"

	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/process/trustedexec"
)

// File describes one file to keep up to date. Its structure mirrors the agent's configuration.
type File struct {
	// Source is the template's path, and Contents is its text. Exactly one must be set.
	Source   string `yaml:"source"`
	Contents string `yaml:"contents"`
	// Dest is the file to write. Its directory must exist.
	Dest string `yaml:"dest"`
	// Perms (octal), User and Group default to those of the existing file. For a new file, Perms
	// defaults to 0640 if the template has a function that reads keys, and otherwise to 0644.
	Perms string `yaml:"perms"`
	User  string `yaml:"user"`
	Group string `yaml:"group"`
	// InPlace overwrites an existing file instead of replacing it atomically. Use it for a file that
	// is bind-mounted into a container, which would otherwise keep seeing the old file.
	InPlace bool `yaml:"in_place"`
	// Check is a command that must succeed before the output replaces Dest. {{.Path}} in its
	// arguments is replaced with the path of the temporary file that holds the output.
	Check Command `yaml:"check"`
	// Command runs after the file has changed. If it fails, the last file that it accepted returns.
	// Files that have the same command and change in one revision are installed together.
	Command Command `yaml:"command"`
	// Timeout limits each command. Zero means 30 seconds.
	Timeout time.Duration `yaml:"timeout"`
	// Wait delays rendering until nothing has changed for Min, but for no longer than Max. Min
	// defaults to 200 ms, and Max to four times Min.
	Wait struct {
		Min time.Duration `yaml:"min"`
		Max time.Duration `yaml:"max"`
	} `yaml:"wait"`
	// OnEmpty selects what the template sees after a service's last instances have expired or
	// stopped answering. With "keep" (the default) it still sees those instances. With "render" it
	// sees an empty list, and an empty required key may blank the file.
	OnEmpty string `yaml:"on_empty"`
	// Failover says whether the template function "service" follows a service's failover policy, as
	// DNS does. Nil means true. A query that names a data centre never does, and neither does a query
	// for instances that are not serving traffic.
	Failover *bool `yaml:"failover"`
}

func (f *File) followsFailover() bool { return f.Failover == nil || *f.Failover }

// Command is a program and its arguments. In YAML it is a list, or words separated by spaces.
type Command []string

// UnmarshalYAML accepts a list or a string. It rejects a string that needs a shell.
func (c *Command) UnmarshalYAML(read func(any) error) error {
	var line string
	if read(&line) != nil {
		return read((*[]string)(c))
	}
	if i := strings.IndexAny(line, "|&;<>$`'\""); i >= 0 {
		return fmt.Errorf("%q requires a shell, but commands are run without a shell: specify a list of arguments, or call a script", line[i])
	}
	*c = strings.Fields(strings.ReplaceAll(line, "{{ .Path }}", pathMark))
	return nil
}

const pathMark = "{{.Path}}"

// job is a validated File with its defaults filled in.
type job struct {
	File
	parsed   *template.Template
	mode     fs.FileMode // a mode of 0 keeps the file's current permissions
	uid, gid int         // -1 keeps the existing owner or group
	// loadErr is the error from loading the template or looking up its user and group. If it is
	// set, parsed is nil.
	loadErr error
}

// Validate reads and parses the templates, and reports the problems of all files.
func Validate(files []File) error {
	jobs, err := prepareAll(files)
	return errors.Join(err, loadErrors(jobs))
}

// ValidateSettings is like [Validate], but ignores the problems that [Renderer.Update] tolerates:
// an invalid template text, and an unknown user or group.
func ValidateSettings(files []File) error {
	_, err := prepareAll(files)
	return err
}

func loadErrors(jobs []job) error {
	var errs []error
	for i, j := range jobs {
		if j.loadErr != nil {
			errs = append(errs, fmt.Errorf("templates[%d].%w", i, j.loadErr))
		}
	}
	return errors.Join(errs...)
}

func prepareAll(files []File) ([]job, error) {
	jobs, errs, seen := make([]job, len(files)), []error(nil), map[string]bool{}
	for i, f := range files {
		j, err := prepare(f)
		if err == nil && seen[j.Dest] {
			err = fmt.Errorf("dest: an earlier template writes %s too: give each template its own file", j.Dest)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("templates[%d].%w", i, err))
		}
		jobs[i], seen[j.Dest] = j, true
	}
	return jobs, errors.Join(errs...)
}

func prepare(f File) (j job, err error) {
	j = job{File: f}
	j.Timeout = cmp.Or(f.Timeout, 30*time.Second)
	j.Wait.Min = cmp.Or(f.Wait.Min, min(200*time.Millisecond, cmp.Or(f.Wait.Max, time.Hour)))
	j.Wait.Max = cmp.Or(f.Wait.Max, saturate.Mul(4, j.Wait.Min))
	switch {
	case f.Dest == "":
		return j, errors.New("dest: the path of the output file is required")
	case (f.Source == "") == (f.Contents == ""):
		return j, errors.New("source: specify exactly one of source (the template's path) and contents (the template's text)")
	case filepath.Clean(f.Source) == filepath.Clean(f.Dest):
		return j, errors.New("dest: the output file is the template itself: specify another file")
	case j.Timeout < 0:
		return j, errors.New("timeout: must not be negative: specify a duration such as 30s")
	case j.Wait.Min < 0 || j.Wait.Max < j.Wait.Min:
		return j, errors.New("wait: min is negative or greater than max: use values such as {min: 2s, max: 10s}")
	case f.OnEmpty != "" && f.OnEmpty != "keep" && f.OnEmpty != "render":
		return j, fmt.Errorf("on_empty: %q is unknown: use keep or render", f.OnEmpty)
	case len(f.Check) > 0 && !strings.Contains(strings.Join(f.Check, " "), pathMark):
		return j, errors.New("check: the command does not refer to the new file: use " + pathMark + " as a placeholder for the file's path")
	}
	if j.Dest, err = filepath.Abs(f.Dest); err != nil {
		return j, fmt.Errorf("dest: %w", err)
	}
	if f.Perms != "" {
		mode, err := strconv.ParseUint(strings.TrimPrefix(f.Perms, "0o"), 8, 9)
		if err != nil || mode&0o400 == 0 {
			return j, fmt.Errorf("perms: %q is not a file mode with read permission for the owner: specify an octal number such as 0644", f.Perms)
		}
		j.mode = fs.FileMode(mode)
	}
	j.load()
	return j, nil
}

// load reads and parses the template. It sets either j.parsed or j.loadErr.
func (j *job) load() {
	if j.loadErr = cmp.Or(j.lookUpOwner(), j.parseTemplate()); j.loadErr != nil {
		j.parsed = nil
	}
}

func (j *job) lookUpOwner() (err error) {
	if j.uid, err = numericID(j.User, user.Lookup, func(u *user.User) string { return u.Uid }); err != nil {
		return fmt.Errorf("user: %w: create the user, or specify its numeric ID", err)
	}
	if j.gid, err = numericID(j.Group, user.LookupGroup, func(g *user.Group) string { return g.Gid }); err != nil {
		return fmt.Errorf("group: %w: create the group, or specify its numeric ID", err)
	}
	return nil
}

func (j *job) parseTemplate() (err error) {
	if j.Source == "" {
		if j.parsed, err = parse(filepath.Base(j.Dest), j.Contents); err != nil {
			return fmt.Errorf("contents: %w", err)
		}
		return nil
	}
	text, err := j.readSource()
	if err == nil {
		j.parsed, err = parse(filepath.Base(j.Source), string(text))
	}
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	return nil
}

func (j *job) readSource() ([]byte, error) {
	source, err := trustedexec.ReadFile(j.Source)
	if err != nil {
		return nil, err
	}
	// The check and reload commands load the rendered file, and a malicious file could make them
	// run other programs. The template must therefore be trusted.
	if source.Untrusted != nil && len(j.Check)+len(j.Command) > 0 {
		return nil, fmt.Errorf("%w: a template with a check or a command must be writable by root alone", source.Untrusted)
	}
	text := textfile.Decode(source.Data)
	// An empty file is usually the result of a full disk or a crash.
	if len(bytes.Trim(text, " \t\r\n\x00")) == 0 {
		return nil, fmt.Errorf("%s is empty: restore it, or write {{/* empty */}} in it to render an empty file",
			j.Source)
	}
	return text, nil
}

// numericID returns the ID of a user or group given by name or number, or -1 if name is empty.
func numericID[T any](name string, lookup func(string) (T, error), id func(T) string) (int, error) {
	if n, err := strconv.Atoi(cmp.Or(name, "-1")); err == nil {
		return n, nil
	}
	found, err := lookup(name)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(id(found))
}

func parse(name, text string) (*template.Template, error) {
	t, err := template.New(name).Option("missingkey=zero").Funcs(helpers()).Funcs(new(pass).funcs()).Parse(text)
	if err != nil && strings.HasSuffix(err.Error(), "not defined") {
		err = fmt.Errorf("%w: docs/guides/templates.md lists the available functions; functions that run programs or access other files are not supported", err)
	}
	return t, err
}
