package server

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// The default data directory depends on --name and on the working directory, so a printed command that
// omits it can start a member without its data. A mere mention of one flag is not a command.
func TestPrintedServerCommandsNameTheDataDirectory(t *testing.T) {
	command := regexp.MustCompile("muster server --[a-z-]+[ =][^'`\n]+")
	found := 0
	check := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil || !strings.Contains(string(source), "muster server --") {
			return err
		}

		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(path, -1, len(source)), source, nil, 0)
		for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
			text, _ := strconv.Unquote(literal) // empty for other tokens
			for _, printed := range command.FindAllString(strings.ReplaceAll(text, "\\\n", ""), -1) {
				found++
				if !strings.Contains(printed, "--data-dir") {
					t.Errorf("%s prints a command without --data-dir: %s", path, printed)
				}
			}
		}
		return nil
	}

	const trees = "core cmd/internal internal/identity internal/client internal/diagnosis internal/registry"
	for tree := range strings.FieldsSeq(trees) {
		if err := filepath.WalkDir(filepath.Join("../../../..", tree), check); err != nil {
			t.Fatal(err)
		}
	}
	if found < 5 {
		t.Errorf("found only %d commands: the search is broken", found)
	}
}
