// Command ui bundles the console's sources into the directory named by its argument. It requires
// only the Go toolchain. It is a separate module so that Muster does not depend on esbuild.
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/evanw/esbuild/pkg/api"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: go run . DIR")
		os.Exit(2)
	}
	out := os.Args[1]
	if err := errors.Join(checkTranslations(), bundle(out), writeLicenses(out)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func bundle(out string) error {
	result := api.Build(api.BuildOptions{
		EntryPointsAdvanced: []api.EntryPoint{
			{InputPath: "src/main.tsx", OutputPath: "console"},
			{InputPath: "src/styles/index.css", OutputPath: "console"},
			{InputPath: "src/index.html", OutputPath: "index"},
			{InputPath: "src/icon.svg", OutputPath: "icon"},
		},
		Loader: map[string]api.Loader{".html": api.LoaderCopy, ".svg": api.LoaderCopy},
		Alias: map[string]string{
			"preact":               "./third_party/preact/preact.mjs",
			"preact/hooks":         "./third_party/preact/hooks.mjs",
			"preact/jsx-runtime":   "./third_party/preact/jsxRuntime.mjs",
			"@preact/signals":      "./third_party/signals/signals.mjs",
			"@preact/signals-core": "./third_party/signals/signals-core.mjs",
		},
		Banner:            map[string]string{"js": "// Code generated from core/console/ui. DO NOT EDIT. Includes Preact: see licenses.txt."},
		Bundle:            true,
		Format:            api.FormatESModule,
		Target:            api.ES2023,
		Charset:           api.CharsetUTF8,
		MinifyWhitespace:  true,
		MinifyIdentifiers: true,
		MinifySyntax:      true,
		Outdir:            out,
		Write:             true,
		LogLevel:          api.LogLevelWarning,
	})
	if len(result.Errors)+len(result.Warnings) > 0 {
		return errors.New("bundling failed with the errors or warnings listed above")
	}
	return nil
}

func writeLicenses(out string) error {
	var all []byte
	for _, library := range []string{"preact", "signals"} {
		text, err := os.ReadFile(filepath.Join("third_party", library, "LICENSE"))
		if err != nil {
			return err
		}
		all = fmt.Appendf(all, "https://github.com/preactjs/%s\n\n%s\n", library, text)
	}
	return os.WriteFile(filepath.Join(out, "licenses.txt"), all, 0o644)
}
