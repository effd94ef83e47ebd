package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/process/systemd"
)

// DefaultLogRotation is etcd's default: start a new file every 100 MB and keep all files.
const DefaultLogRotation = `{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}`

// Log holds the logging settings that all daemons share.
type Log struct {
	Level, Format string
	Outputs       []string
	Rotate        bool
	Rotation      string // JSON, like DefaultLogRotation

	// EtcdConsole makes the console format use etcd's field names instead of slog's. The JSON
	// format always uses etcd's names.
	EtcdConsole bool
}

// DefaultLog returns the default settings, which log text to stderr.
func DefaultLog() Log {
	return Log{Level: "info", Format: "console", Outputs: []string{"default"}, Rotation: DefaultLogRotation}
}

// LogFlags defines the logging flags on fs. The values that the arguments point to are the
// defaults.
func LogFlags(fs *pflag.FlagSet, level, format *string, outputs *[]string, rotate *bool, rotation *string) {
	fs.Var(Word(level), "log-level", "minimum log level: debug, info, warn or error")
	fs.Var(Word(format), "log-format", "log format: json or console")
	fs.Var(List{To: outputs, Of: "outputs"}, "log-outputs", "log destinations: stderr (aliases: default, systemd/journal), stdout, or file names")
	fs.BoolVar(rotate, "enable-log-rotation", *rotate, "rotate the log file given in --log-outputs")
	fs.StringVar(rotation, "log-rotation-config-json", *rotation, "log rotation settings as JSON: maxsize (MB per file), maxage (days to keep old files) and maxbackups (number of old files)")
}

// AddFlags defines the logging flags on fs and binds them to l.
func (l *Log) AddFlags(fs *pflag.FlagSet) {
	LogFlags(fs, &l.Level, &l.Format, &l.Outputs, &l.Rotate, &l.Rotation)
}

// BindLog is like [Bind], but sets only the logging flags of fs, from their MUSTER_ environment
// variables. It is for daemons whose other flags cannot be set from the environment.
func BindLog(fs *pflag.FlagSet) error {
	logFlags := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(Log).AddFlags(logFlags)
	var errs []error
	logFlags.VisitAll(func(f *pflag.Flag) {
		errs = append(errs, BindFlag(fs, fs.Lookup(f.Name), Prefixed(Getenv, Prefix)))
	})
	return errors.Join(errs...)
}

// ParseLevel parses the name of a log level. The empty string means info.
func ParseLevel(s string) (slog.Level, error) {
	level, err := parse.Level(cmp.Or(s, "info"))
	if err != nil {
		return 0, fmt.Errorf("%q: %w", s, err)
	}
	return level, nil
}

// Validate checks the settings without opening a file.
func (l Log) Validate() error {
	var errs []error
	if _, err := ParseLevel(l.Level); err != nil {
		errs = append(errs, fmt.Errorf("--log-level: %w", err))
	}
	if l.Format != "json" && l.Format != "console" {
		errs = append(errs, fmt.Errorf(`--log-format: %q is neither "json" nor "console"`, l.Format))
	}
	if len(l.Outputs) == 0 {
		errs = append(errs, errors.New("--log-outputs is empty: specify stderr, stdout or a file name"))
	}
	if l.Rotate {
		if len(l.Outputs) != 1 || isStderr(l.Outputs[0]) || l.Outputs[0] == "stdout" {
			errs = append(errs, errors.New("--enable-log-rotation requires exactly one file in --log-outputs"))
		}
		if _, err := l.rotator(); err != nil {
			errs = append(errs, fmt.Errorf("--log-rotation-config-json: %w", err))
		}
	}
	return errors.Join(errs...)
}

// Open validates the settings, opens the outputs and returns a logger. The log level is stored in
// the given LevelVar, so the caller can change it later.
func (l Log) Open(stderr io.Writer, level *slog.LevelVar) (*slog.Logger, error) {
	if err := l.Validate(); err != nil {
		return nil, err
	}
	w, err := l.OpenOutputs(stderr)
	if err != nil {
		return nil, err
	}
	initial, _ := ParseLevel(l.Level) // validated above
	level.Set(initial)
	return l.NewLogger(w, level), nil
}

// OpenOutputs returns a writer to all outputs. Files are appended to and stay open until the
// process exits.
func (l Log) OpenOutputs(stderr io.Writer) (io.Writer, error) {
	// Write to stderr and stdout before any file, so that they still get the log when the disk is
	// full.
	var all []io.Writer
	if slices.ContainsFunc(l.Outputs, isStderr) {
		all = append(all, systemd.WithPriorities(stderr))
	}
	if slices.Contains(l.Outputs, "stdout") {
		all = append(all, os.Stdout)
	}
	for _, name := range l.Outputs {
		if isStderr(name) || name == "stdout" {
			continue
		}
		f, err := l.openFile(name)
		if err != nil {
			return nil, Invalid(fmt.Errorf("--log-outputs: %w", err))
		}
		all = append(all, f)
	}
	if len(all) == 1 {
		return all[0], nil
	}
	return io.MultiWriter(all...), nil
}

func isStderr(output string) bool {
	return output == "default" || output == "stderr" || output == "systemd/journal"
}

func (l Log) openFile(name string) (io.Writer, error) {
	f, err := os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil || !l.Rotate {
		return f, err
	}
	r, err := l.rotator()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	r.Filename = name
	return r, f.Close()
}

func (l Log) rotator() (*lumberjack.Logger, error) {
	d := json.NewDecoder(strings.NewReader(l.Rotation))
	d.DisallowUnknownFields()
	r := &lumberjack.Logger{}
	if err := d.Decode(r); err != nil {
		return nil, fmt.Errorf("%w: use the form %s", err, DefaultLogRotation)
	}
	return r, nil
}
