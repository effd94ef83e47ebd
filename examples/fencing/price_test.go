package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestStatementRejectsFormerHolder(t *testing.T) {
	prereq.Programs(t, "sqlite3")
	db := filepath.Join(t.TempDir(), "prices.db")
	price := "none"
	for _, step := range []struct {
		price, token string
		stale        bool
	}{
		{"1", "0.5", false},
		{"it's 2", "0.5", false}, // the same holder writes again with the same token
		{"3", "0.4", true},
		{"4", "0.10", false},
		{"5", "0.9", true},
		{"6", "1.2", false}, // after a restore that lowered the revision
		{"7", "0.11", true},
	} {
		set := exec.CommandContext(t.Context(), "./price.sh", db, "apples", step.price)
		set.Env = append(os.Environ(), "MUSTER_LOCK_TOKEN="+step.token)
		out, err := set.CombinedOutput()
		if stale := err != nil && strings.Contains(string(out), "is stale"); stale != step.stale || err != nil && !stale {
			t.Errorf("price %s with token %s: %v, %s; want it stale: %v", step.price, step.token, err, out, step.stale)
		}
		if !step.stale {
			price = step.price
		}
		got, err := exec.CommandContext(t.Context(), "sqlite3", db, "SELECT price FROM prices").Output()
		if err != nil || strings.TrimSpace(string(got)) != price {
			t.Errorf("after price %s with token %s it is %s, %v; want %s", step.price, step.token, got, err, price)
		}
	}
}
