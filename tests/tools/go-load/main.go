// Command go-load runs one closed loop of `load` (tests/src/load/go.rs) with etcd's official client.
//
// It prints "start" when the measured part begins. At the end it prints the microseconds that part
// took, and then one line for each latency: its microseconds, and how many requests had it.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// How long answers may take after the last request.
const patience = 30 * time.Second

var (
	clients      = flag.Int("clients", 1, "requests in flight")
	prefix       = flag.String("prefix", "load/", "what precedes the twelve digits of a key")
	keys         = flag.Uint64("keys", 1, "different keys")
	valueSize    = flag.Int("value-size", 256, "bytes of each value")
	putEvery     = flag.Int("put-every", 1, "one request in so many is a put, the others are gets; 0 for no puts")
	serializable = flag.Bool("serializable", false, "gets read the member's own state")
	warm         = flag.Duration("warm", 0, "how long the load runs before it is measured")
	duration     = flag.Duration("duration", time.Second, "how long it is measured")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if flag.NArg() == 0 || *keys == 0 {
		log.Fatal("give at least one key, and one HOST:PORT for each connection")
	}
	var connections []clientv3.KV
	for _, address := range flag.Args() {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}})
		if err != nil {
			log.Fatal(err)
		}
		connections = append(connections, client)
	}
	drive(connections, *warm)
	fmt.Println("start")
	begin := time.Now()
	latencies := drive(connections, *duration)
	report := fmt.Appendln(nil, time.Since(begin).Microseconds())
	for micros, count := range histogram(latencies) {
		report = fmt.Appendln(report, micros, count)
	}
	if _, err := os.Stdout.Write(report); err != nil {
		log.Fatal(err)
	}
}

// drive runs all clients for a time, and returns the latencies of each.
func drive(connections []clientv3.KV, length time.Duration) [][]time.Duration {
	end := time.Now().Add(length)
	ctx, cancel := context.WithDeadline(context.Background(), end.Add(patience))
	defer cancel()
	latencies := make([][]time.Duration, *clients)
	var running sync.WaitGroup
	for nth := range latencies {
		running.Go(func() { latencies[nth] = closedLoop(ctx, connections[nth%len(connections)], nth, end) })
	}
	running.Wait()
	return latencies
}

// closedLoop is one client. Each begins at another step, so that their puts do not come together.
func closedLoop(ctx context.Context, kv clientv3.KV, step int, end time.Time) (latencies []time.Duration) {
	// Each value is random, so that compression gains nothing.
	value, random := make([]byte, *valueSize), rand.NewChaCha8([32]byte{byte(step), byte(step >> 8), byte(rand.Uint())})
	var options []clientv3.OpOption
	if *serializable {
		options = append(options, clientv3.WithSerializable())
	}
	for sent := time.Now(); sent.Before(end); sent, step = time.Now(), step+1 {
		key := fmt.Sprintf("%s%012d", *prefix, rand.Uint64N(*keys))
		var err error
		if *putEvery > 0 && step%*putEvery == 0 {
			_, _ = random.Read(value)
			_, err = kv.Put(ctx, key, string(value))
		} else {
			_, err = kv.Get(ctx, key, options...)
		}
		if err != nil {
			log.Fatal(err)
		}
		latencies = append(latencies, time.Since(sent))
	}
	return latencies
}

// histogram counts latencies by their microseconds, rounded to three digits.
func histogram(latencies [][]time.Duration) map[int64]int {
	counts := map[int64]int{}
	for _, ofClient := range latencies {
		for _, latency := range ofClient {
			unit := time.Microsecond
			for latency >= 1000*unit {
				unit *= 10
			}
			counts[latency.Round(unit).Microseconds()]++
		}
	}
	return counts
}
