package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

const locales = "src/locales"

var (
	translated  = regexp.MustCompile(`\bt\(\s*'([^']+)'`)
	placeholder = regexp.MustCompile(`\{\w+\}`)
)

// checkTranslations returns an error if a text has no translation, if a translation is unused, or
// if a text and its translation have different placeholders.
func checkTranslations() error {
	var translations map[string]string
	for _, name := range []string{"zh-CN.json", "actions.zh-CN.json"} {
		data, err := os.ReadFile(filepath.Join(locales, name))
		if err != nil {
			return err
		}
		if err := json.Unmarshal(data, &translations); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	used, err := usedTexts()
	if err != nil {
		return err
	}
	var errs []error
	for _, text := range slices.Sorted(maps.Keys(used)) {
		if translations[text] == "" {
			errs = append(errs, fmt.Errorf("%s: add %q", locales, text))
		} else if !slices.Equal(placeholders(text), placeholders(translations[text])) {
			errs = append(errs, fmt.Errorf("%s: the translation of %q has different placeholders", locales, text))
		}
		delete(translations, text)
	}
	for _, text := range slices.Sorted(maps.Keys(translations)) {
		errs = append(errs, fmt.Errorf("%s: remove %q, which no page uses", locales, text))
	}
	return errors.Join(errs...)
}

func usedTexts() (map[string]bool, error) {
	used := map[string]bool{}
	err := filepath.WalkDir("src", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		source, err := os.ReadFile(path)
		for _, call := range translated.FindAllSubmatch(source, -1) {
			used[string(call[1])] = true
		}
		return err
	})
	return used, err
}

func placeholders(text string) []string {
	return slices.Sorted(slices.Values(placeholder.FindAllString(text, -1)))
}
