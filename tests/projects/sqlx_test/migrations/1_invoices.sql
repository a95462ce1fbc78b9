CREATE TABLE invoices (order_id INT NOT NULL);
