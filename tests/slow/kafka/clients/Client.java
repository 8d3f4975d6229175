import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's own client. other_clients.rs says what the arguments mean. */
public final class Client {
    public static void main(String[] arguments) throws Exception {
        if (arguments[1].equals("produce")) {
            produce(arguments[0], arguments[2]);
        } else {
            consume(arguments[0], Integer.parseInt(arguments[2]));
        }
    }

    private static void produce(String brokers, String codec) throws Exception {
        Map<String, Object> own = Map.of("bootstrap.servers", brokers, "compression.type", codec);
        List<Future<?>> sent = new ArrayList<>();
        var texts = new StringSerializer();
        try (var producer = new KafkaProducer<>(own, texts, texts)) {
            for (String line : new String(System.in.readAllBytes()).split("\n")) {
                var record = new ProducerRecord<>("orders", line, line);
                record.headers().add("from", "shop".getBytes());
                sent.add(producer.send(record));
            }
        }
        for (var one : sent) {
            one.get();
        }
    }

    private static void consume(String brokers, int count) {
        Map<String, Object> own = Map.of(
            "bootstrap.servers", brokers, "group.id", "billing", "auto.offset.reset", "earliest");
        var texts = new StringDeserializer();
        try (var consumer = new KafkaConsumer<>(own, texts, texts)) {
            consumer.subscribe(List.of("orders"));
            while (count > 0) {
                var records = consumer.poll(Duration.ofSeconds(1));
                records.forEach(record -> System.out.println(record.value()));
                count -= records.count();
            }
        }
    }
}
