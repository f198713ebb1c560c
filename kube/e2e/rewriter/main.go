// Command rewriter fills a directory with files of 1 GiB, and then rewrites random pages of them at 5 MiB/s, as a database does.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"
)

const fileBytes, pageBytes, bytesPerSecond = 1 << 30, 8 << 10, 5 << 20

func main() {
	count := flag.Int("gibibytes", 0, "number of files")
	flag.Parse()
	log.Fatal(run(flag.Arg(0), *count))
}

func run(dir string, count int) error {
	random := rand.NewChaCha8([32]byte{})
	var files []*os.File
	for i := range count {
		file, err := os.Create(filepath.Join(dir, fmt.Sprint(i)))
		if err == nil {
			_, err = io.CopyN(file, random, fileBytes)
		}
		if err == nil {
			err = file.Sync()
		}
		if files = append(files, file); err != nil {
			return err
		}
	}
	fmt.Fprintln(os.Stdout, "ready")
	const batch = 8
	page := make([]byte, pageBytes)
	for range time.Tick(time.Second * batch * pageBytes / bytesPerSecond) {
		for i := 0; i < batch && count > 0; i++ {
			_, _ = random.Read(page) // never fails
			if _, err := files[rand.N(count)].WriteAt(page, rand.Int64N(fileBytes/pageBytes)*pageBytes); err != nil {
				return err
			}
		}
	}
	return nil
}
