// Prepares a Kafka cluster for tests/e2e/connectors/kafka.rs, and reads it back, with Kafka's own clients.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.Utils;

/** Usage: KafkaTool BROKER. It reads one command per line, and prints a line of JSON when the command is in effect. */
public final class KafkaTool {
    private final Map<String, Object> config;
    private final Admin admin;

    private KafkaTool(String broker) {
        config = Map.of(
            "bootstrap.servers", broker, "default.api.timeout.ms", 170_000, "auto.offset.reset", "earliest",
            "allow.auto.create.topics", false, "fetch.max.wait.ms", 10);
        admin = Admin.create(config);
    }

    public static void main(String[] arguments) throws Exception {
        var tool = new KafkaTool(arguments[0]);
        var json = new ObjectMapper();
        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            System.out.println(json.writeValueAsString(tool.run(new Scanner(input.nextLine()))));
        }
    }

    private Object run(Scanner words) throws Exception {
        String command = words.next();
        switch (command) {
            case "await-brokers" -> awaitBrokers(words.nextInt());
            case "password" -> setPassword(words.next());
            case "create" -> create(words.next(), words.nextInt(), words.tokens().map(Integer::valueOf).toList());
            case "delete" -> delete(words.next());
            case "configure" -> configure(words.next(), words.next(), words.next());
            case "quota" -> setQuota(words.next(), words.nextInt());
            case "allow" -> allow(permission(words.next(), words.next()));
            case "revoke" -> revoke(permission(words.next(), words.next()));
            case "exists" -> {
                return exists(words.next());
            }
            case "read" -> {
                return read(words.hasNext() ? words.next() : "");
            }
            default -> throw new IllegalArgumentException("unknown command " + command);
        }
        return null;
    }

    private static void await(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(50);
        }
    }

    private void awaitBrokers(int count) throws Exception {
        await(() -> admin.describeCluster().nodes().get().size() == count);
    }

    private void setPassword(String password) throws Exception {
        for (var mechanism : List.of(ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)) {
            var user = new UserScramCredentialUpsertion("zwerm", new ScramCredentialInfo(mechanism, 4096), password);
            admin.alterUserScramCredentials(List.of(user)).all().get();
        }
    }

    private boolean exists(String topic) throws Exception {
        return admin.listTopics().names().get().contains(topic);
    }

    /** The first of the brokers leads every partition. */
    private void create(String topic, int partitions, List<Integer> brokers) throws Exception {
        Map<Integer, List<Integer>> replicas = new HashMap<>();
        for (int partition = 0; partition < partitions; partition++) {
            replicas.put(partition, brokers);
        }
        admin.createTopics(List.of(new NewTopic(topic, replicas))).all().get();
        await(() -> exists(topic));
    }

    private void delete(String topic) throws Exception {
        admin.deleteTopics(List.of(topic)).all().get();
        await(() -> !exists(topic));
    }

    private void configure(String topic, String key, String value) throws Exception {
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        var change = new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
        awaitChanges();
    }

    private void setQuota(String clientId, double bytesPerSecond) throws Exception {
        var client = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, clientId));
        var rate = new ClientQuotaAlteration.Op("producer_byte_rate", bytesPerSecond);
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(client, List.of(rate)))).all().get();
        awaitChanges();
    }

    /** A broker applies changes in order, so the earlier ones are in effect once it has applied two later ones. */
    private void awaitChanges() throws Exception {
        var marker = permission("describe", "marker");
        allow(marker);
        revoke(marker);
    }

    /** A permission of the user "zwerm". Everybody may use a topic until it has one. */
    private static AclBinding permission(String operation, String prefix) {
        return new AclBinding(
            new ResourcePattern(ResourceType.TOPIC, prefix, PatternType.PREFIXED),
            new AccessControlEntry("User:zwerm", "*", AclOperation.fromString(operation), AclPermissionType.ALLOW));
    }

    private void allow(AclBinding permission) throws Exception {
        admin.createAcls(List.of(permission)).all().get();
        await(() -> !admin.describeAcls(permission.toFilter()).values().get().isEmpty());
    }

    private void revoke(AclBinding permission) throws Exception {
        admin.deleteAcls(List.of(permission.toFilter())).all().get();
        await(() -> admin.describeAcls(permission.toFilter()).values().get().isEmpty());
    }

    /** Returns the records of the topics that have this prefix. */
    private List<Object> read(String prefix) {
        List<Object> records = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            var topics = consumer.listTopics();
            List<TopicPartition> partitions = new ArrayList<>();
            topics.forEach((topic, all) -> all.forEach(one -> partitions.add(new TopicPartition(topic, one.partition()))));
            partitions.removeIf(partition -> !partition.topic().startsWith(prefix));
            consumer.assign(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    Map<String, String> headers = new HashMap<>();
                    record.headers().forEach(one -> headers.put(one.key(), new String(one.value(), StandardCharsets.UTF_8)));
                    var all = topics.get(record.topic());
                    String key = record.key() == null ? headers.get("mqtt_topic") : record.key();
                    int hash = Utils.toPositive(Utils.murmur2(key.getBytes(StandardCharsets.UTF_8)));
                    var own = all.stream().filter(one -> one.partition() == record.partition()).findAny().orElseThrow();
                    records.add(Map.of(
                        "topic", record.topic(), "key", key, "value", record.value(), "headers", headers,
                        "partition", record.partition(), "default_partition", hash % all.size(),
                        "leader", own.leader().id(), "leader_epoch", record.leaderEpoch().orElseThrow()));
                }
            }
        }
        return records;
    }
}
