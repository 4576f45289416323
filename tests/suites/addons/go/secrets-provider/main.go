// Runs the Secrets Store CSI driver's own mock provider, in the place of a vault.
package main

import (
	"log"
	"time"

	"sigs.k8s.io/secrets-store-csi-driver/provider/fake"
	"sigs.k8s.io/secrets-store-csi-driver/provider/v1alpha1"
)

func main() {
	server, err := fake.NewMocKCSIProviderServer("/data/mock.sock")
	if err != nil {
		log.Fatal(err)
	}
	server.SetObjects(map[string]string{"password": "1"})
	server.SetFiles([]*v1alpha1.File{{Path: "password", Mode: 0o644, Contents: []byte("sesame")}})
	if err := server.Start(); err != nil {
		log.Fatal(err)
	}
	time.Sleep(24 * time.Hour)
}
