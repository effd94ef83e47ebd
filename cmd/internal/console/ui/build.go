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

const banner = "// Code generated from cmd/internal/console/ui. DO NOT EDIT. Includes libraries: see licenses.txt."

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: go run . DIR")
		os.Exit(2)
	}
	if err := build(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func build(out string) error {
	libraries, err := readLibraries()
	if err != nil {
		return err
	}
	if err := removeChunks(out); err != nil {
		return err
	}
	return errors.Join(checkTranslations(), bundle(out, libraries), writeLicenses(out, libraries))
}

// removeChunks removes the chunks of an earlier build. A chunk is a script that is loaded on demand.
// Its name includes a hash of its contents, so a new build would not overwrite it.
func removeChunks(out string) error {
	chunks, err := filepath.Glob(filepath.Join(out, "chunk-*.js"))
	for _, chunk := range chunks {
		err = errors.Join(err, os.Remove(chunk))
	}
	return err
}

func bundle(out string, libraries []library) error {
	result := api.Build(api.BuildOptions{
		EntryPointsAdvanced: []api.EntryPoint{
			{InputPath: "src/main.tsx", OutputPath: "console"},
			{InputPath: "src/styles/index.css", OutputPath: "console"},
			{InputPath: "src/index.html", OutputPath: "index"},
			{InputPath: "src/icon.svg", OutputPath: "icon"},
		},
		Loader:            map[string]api.Loader{".html": api.LoaderCopy, ".svg": api.LoaderCopy},
		Alias:             aliases(libraries),
		Banner:            map[string]string{"js": banner},
		Splitting:         true,
		ChunkNames:        "chunk-[name]-[hash]",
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
