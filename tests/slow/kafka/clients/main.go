// franz-go, sarama and kafka-go. other_clients.rs says what the arguments mean.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const topic, group = "orders", "billing"

var (
	brokers = strings.Split(os.Args[2], ",")
	always  = context.Background()
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	if os.Args[3] == "produce" {
		lines := strings.Fields(string(must(io.ReadAll(os.Stdin))))
		map[string]func(string, []string){
			"franz-go": produceFranz, "sarama": produceSarama, "kafka-go": produceKafkaGo,
		}[os.Args[1]](os.Args[4], lines)
		return
	}
	map[string]func(int){
		"franz-go": consumeFranz, "sarama": consumeSarama, "kafka-go": consumeKafkaGo,
	}[os.Args[1]](must(strconv.Atoi(os.Args[4])))
}

func produceFranz(codec string, lines []string) {
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "lz4": kgo.Lz4Compression(),
		"snappy": kgo.SnappyCompression(), "zstd": kgo.ZstdCompression(),
	}
	compression := kgo.ProducerBatchCompression(codecs[codec])
	client := must(kgo.NewClient(kgo.SeedBrokers(brokers...), compression))
	var records []*kgo.Record
	for _, line := range lines {
		record := kgo.KeyStringRecord(line, line)
		record.Topic, record.Headers = topic, []kgo.RecordHeader{{Key: "from", Value: []byte("shop")}}
		records = append(records, record)
	}
	check(client.ProduceSync(always, records...).FirstErr())
}

func consumeFranz(count int) {
	client := must(kgo.NewClient(
		kgo.SeedBrokers(brokers...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic)))
	defer client.Close()
	for count > 0 {
		fetches := client.PollFetches(always)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
		count -= fetches.NumRecords()
	}
	check(client.CommitUncommittedOffsets(always))
}

func produceSarama(codec string, lines []string) {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	check(config.Producer.Compression.UnmarshalText([]byte(codec)))
	var records []*sarama.ProducerMessage
	for _, line := range lines {
		headers := []sarama.RecordHeader{{Key: []byte("from"), Value: []byte("shop")}}
		text := sarama.StringEncoder(line)
		record := sarama.ProducerMessage{Topic: topic, Key: text, Value: text, Headers: headers}
		records = append(records, &record)
	}
	check(must(sarama.NewSyncProducer(brokers, config)).SendMessages(records))
}

// printer reports each record that it has printed and marked.
type printer chan bool

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (p printer) ConsumeClaim(in sarama.ConsumerGroupSession, of sarama.ConsumerGroupClaim) error {
	for record := range of.Messages() {
		fmt.Println(string(record.Value))
		in.MarkMessage(record, "")
		p <- true
	}
	return nil
}

func consumeSarama(count int) {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	consumer, printed := must(sarama.NewConsumerGroup(brokers, group, config)), make(printer)
	untilDone, stop := context.WithCancel(always)
	go func() {
		for range count {
			<-printed
		}
		stop()
	}()
	for untilDone.Err() == nil {
		check(consumer.Consume(untilDone, []string{topic}, printed))
	}
	check(consumer.Close())
}

func produceKafkaGo(codec string, lines []string) {
	writer := kafka.Writer{Addr: kafka.TCP(brokers...), Topic: topic}
	check(writer.Compression.UnmarshalText([]byte(codec)))
	var records []kafka.Message
	for _, line := range lines {
		headers, text := []kafka.Header{{Key: "from", Value: []byte("shop")}}, []byte(line)
		records = append(records, kafka.Message{Key: text, Value: text, Headers: headers})
	}
	check(writer.WriteMessages(always, records...))
	check(writer.Close())
}

func consumeKafkaGo(count int) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, GroupID: group, Topic: topic})
	for range count {
		fmt.Println(string(must(reader.ReadMessage(always)).Value))
	}
	check(reader.Close())
}
