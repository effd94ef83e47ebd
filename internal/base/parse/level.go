package parse

import (
	"errors"
	"log/slog"
	"strings"
)

var errLevel = errors.New("expected debug, info, warn or error")

// Level parses the name of a log level. etcd's levels that are more severe than "error" are treated
// as "error".
func Level(s string) (slog.Level, error) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "debug":
		return slog.LevelDebug, nil
	case "info":
		return slog.LevelInfo, nil
	case "warn", "warning":
		return slog.LevelWarn, nil
	case "error", "dpanic", "panic", "fatal":
		return slog.LevelError, nil
	}
	return 0, errLevel
}
