package config

import (
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
)

// NewLogger returns a logger that writes to w in l's format.
func (l Log) NewLogger(w io.Writer, level slog.Leveler) *slog.Logger {
	// Escape control characters, because names and keys come from users and logs are read in
	// terminals.
	w = termescape.Log(w)
	opts := &slog.HandlerOptions{Level: level, AddSource: true, ReplaceAttr: etcdAttr}
	if l.Format != "console" {
		return slog.New(slog.NewJSONHandler(w, opts))
	}
	if !l.EtcdConsole {
		opts = &slog.HandlerOptions{Level: level}
	}
	return slog.New(slog.NewTextHandler(w, opts))
}

// etcdAttr converts slog's built-in fields to etcd's level, ts and caller, and durations to text.
func etcdAttr(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 {
		switch v := a.Value.Any().(type) {
		case time.Time:
			if a.Key == slog.TimeKey {
				return slog.String("ts", v.Format("2006-01-02T15:04:05.000000Z0700"))
			}
		case slog.Level:
			if a.Key == slog.LevelKey {
				return slog.String("level", strings.ToLower(v.String()))
			}
		case *slog.Source:
			if a.Key == slog.SourceKey && v != nil {
				dir, file := filepath.Split(v.File)
				return slog.String("caller", fmt.Sprintf("%s/%s:%d", filepath.Base(dir), file, v.Line))
			}
		}
	}
	if a.Value.Kind() == slog.KindDuration {
		return slog.String(a.Key, a.Value.Duration().String())
	}
	return a
}
