DROP TABLE IF EXISTS {delivery_attempts};
DROP TABLE IF EXISTS {deliveries};
