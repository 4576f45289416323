//go:build ignore

// Prints the seconds that envtest takes to start. tests/lib/envtest_packages.py builds it.
// The servers are left to the sandbox, so that their shutdown is not counted as CPU of the start.
package main

import (
	"fmt"
	"log"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func main() {
	began := time.Now()
	if _, err := new(envtest.Environment).Start(); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("envtest started in %f seconds\n", time.Since(began).Seconds())
}
