package server

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestFileAcceptsNumbersAsHelmWritesThem(t *testing.T) {
	file := filepath.Join(t.TempDir(), "muster.yml")
	text := "# B\xfcro\nname: 1.0\nquota-backend-bytes: 8.589934592e+09\nsnapshot-count: 10000.0\n" +
		"auto-compaction-retention: 1.0\nelection-timeout: 2_000\nwatch-progress-notify-interval: 5e+09\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, _, _, err := parseArgs(t, []string{"--config-file", file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Name != "1.0" || cfg.QuotaBackendBytes != 8<<30 || cfg.AutoCompactionRetention != "1" ||
		cfg.ElectionTimeout != 2*time.Second || cfg.WatchProgressNotifyInterval != 5*time.Second {
		t.Errorf("got %+v", cfg)
	}
}
