import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.LongSerializer;

/**
 * An idempotent producer and a group of two consumers, with Kafka's defaults. Each argument is a
 * setting, KEY=VALUE.
 *
 * <p>Record n goes to partition n mod 3, so it must get the offset n / 3: any other one shows a
 * lost, repeated or reordered record. For each line of input, it waits for new records in every
 * partition, and prints how often partitions were assigned and records read again. At the end of
 * the input, the group must read all records. Any failure ends the process with 1.
 */
public final class Orders {
    private static final String TOPIC = "orders.v1";
    private static final int PARTITIONS = 3;
    private static final long PATIENCE_MS = 120_000;

    private static final Map<String, Object> settings = new HashMap<>();
    private static final Set<Long> read = ConcurrentHashMap.newKeySet();
    private static final AtomicLong sent = new AtomicLong();
    private static final AtomicLong repeats = new AtomicLong();
    private static final AtomicLong assignments = new AtomicLong();
    private static volatile boolean isOver;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        for (String argument : arguments) {
            String[] pair = argument.split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        Uuid id;
        try (var admin = Admin.create(settings)) {
            var topic = new NewTopic(TOPIC, PARTITIONS, (short) 1);
            id = admin.createTopics(List.of(topic)).topicId(TOPIC).get();
        }
        var producer = new Thread(Orders::produce);
        List.of(producer, new Thread(Orders::consume), new Thread(Orders::consume))
            .forEach(Thread::start);
        await("both consumers", () -> assignments.get() >= 2);
        var input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            long wanted = sent.get() + 20 * PARTITIONS;
            await("new records", () -> hasRead(wanted));
            System.out.println(assignments + " " + repeats);
        }
        isOver = true;
        producer.join();
        await("all records", () -> hasRead(sent.get()));
        try (var admin = Admin.create(settings)) {
            var topic = admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC);
            check(topic.topicId().equals(id), "the topic's id has changed");
        }
        System.out.println(sent + " records, " + repeats + " read again");
        Runtime.getRuntime().halt(0);
    }

    private static boolean hasRead(long count) {
        return read.stream().filter(number -> number < count).count() == count;
    }

    private static void produce() {
        var numbers = new LongSerializer();
        try (var producer = new KafkaProducer<>(settings, numbers, numbers)) {
            while (!isOver) {
                long number = sent.getAndIncrement();
                var record = new ProducerRecord<>(TOPIC, (int) (number % PARTITIONS), 0L, number);
                producer.send(record, (ack, error) -> {
                    check(error == null, "record " + number + " has failed: " + error);
                    check(ack.offset() == number / PARTITIONS, number + " is acked at " + ack);
                });
                sleep(3);
            }
        }
    }

    private static void consume() {
        Map<String, Object> own = new HashMap<>(settings);
        own.putAll(Map.of("group.id", "billing", "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(own, new LongDeserializer(), new LongDeserializer());
        consumer.subscribe(List.of(TOPIC), new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                assignments.addAndGet(partitions.size() < PARTITIONS ? 1 : 0);
            }
        });
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                long number = record.offset() * PARTITIONS + record.partition();
                check(record.value() == number, "another record is at its place: " + record);
                repeats.addAndGet(read.add(number) ? 0 : 1);
            }
        }
    }

    private static void await(String what, BooleanSupplier condition) {
        long began = System.currentTimeMillis();
        while (!condition.getAsBoolean()) {
            check(System.currentTimeMillis() - began < PATIENCE_MS, "gave up waiting for " + what);
            sleep(50);
        }
    }

    private static void sleep(long ms) {
        try {
            Thread.sleep(ms);
        } catch (InterruptedException error) {
            fail(error);
        }
    }

    private static void check(boolean holds, String otherwise) {
        if (!holds) {
            fail(new AssertionError(otherwise));
        }
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
